//! A safe wrapper around nghttp2's server session.
//!
//! nghttp2 is a protocol state machine without I/O. It takes bytes in ([`Session::receive`]), produces bytes
//! ([`Session::pull`]), and invokes callbacks in between. Only this module uses its C interface. The module guarantees
//! the following:
//!
//! * A [`Handler`] is reachable from C only while `receive` or `pull` runs. `with_handler` puts it into the session's
//!   user data and clears that afterwards, so no callback can see a dangling handler.
//! * Callbacks get a [`SessionOps`], which can submit frames but cannot feed, drain or free the session. nghttp2
//!   forbids those operations inside a callback.
//! * Each stream carries a `usize` key that the handler chooses. It is stored as the stream's user data, so no map is
//!   needed to find a call.
//! * A panic in a handler aborts the process. Unwinding through C is not allowed, and `extern "C"` turns it into an
//!   abort. Stopping is the right response for a consensus member whose transport has a bug.
//!
//! docs/decisions/0001-http2-library.md explains the choice of nghttp2.

pub mod hpack;
pub mod request;
mod round;

use super::body_buffer::BodyBuffer;
use libnghttp2_sys as ng;
use round::Round;
use std::ffi::{CStr, c_int};
use std::fmt;
use std::os::raw::c_void;
use std::ptr;
use std::sync::Arc;

/// The HTTP/2 error codes (RFC 9113, section 7) that the engine sends or inspects.
pub mod code {
    pub const NO_ERROR: u32 = 0;
    pub const PROTOCOL_ERROR: u32 = 1;
    pub const INTERNAL_ERROR: u32 = 2;
    pub const REFUSED_STREAM: u32 = 7;
    pub const CANCEL: u32 = 8;
    pub const ENHANCE_YOUR_CALM: u32 = 11;
}

const FRAME_DATA: u8 = 0;
const FRAME_HEADERS: u8 = 1;
const FRAME_PING: u8 = 6;
const FRAME_GOAWAY: u8 = 7;
const FLAG_END_STREAM: u8 = 1;
const FLAG_ACK: u8 = 1;
/// `NGHTTP2_NV_FLAG_NO_COPY_NAME | NGHTTP2_NV_FLAG_NO_COPY_VALUE`: the strings are static.
const NV_NO_COPY: u8 = 2 | 4;
const SETTINGS_MAX_CONCURRENT_STREAMS: i32 = 3;
const SETTINGS_INITIAL_WINDOW_SIZE: i32 = 4;
const SETTINGS_MAX_HEADER_LIST_SIZE: i32 = 6;

/// Initial flow-control window of each stream. A client needs a window update to send more (see `clients::admission`).
pub const FIRST_WINDOW_BYTES: u32 = 256 << 10;
/// Flow-control window of a whole connection. It limits the bytes in flight, not memory use.
const CONNECTION_WINDOW_BYTES: i32 = 1 << 24;
/// Disables nghttp2's rate limits for stream resets and protocol glitches.
///
/// When such a limit is exceeded, nghttp2 closes the connection, which fails every call on it. It counts streams that a
/// client resets, and frames that arrive for streams the server has already closed. Each request that is rejected for
/// its size causes a megabyte of such frames. A call costs more than any of these events, and calls are bounded by
/// other means: reading pauses while Python falls behind or the client does not read its responses.
const NO_LIMIT: u64 = u64::MAX;
/// Maximum number of header fields in one submission.
const MAX_SUBMITTED_HEADERS: usize = 32;

/// A fatal session error. The connection must be closed, if possible after its pending output is written.
#[derive(Debug)]
pub struct SessionError(c_int);

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // SAFETY: nghttp2 returns a static string for every code.
        let text = unsafe { CStr::from_ptr(ng::nghttp2_strerror(self.0)) };
        f.write_str(&text.to_string_lossy())
    }
}

/// A header field to send. It is either static, and not copied by nghttp2, or borrowed for the duration of the call.
#[derive(Clone, Copy)]
pub struct Header<'a> {
    name: &'a [u8],
    value: &'a [u8],
    flags: u8,
}

impl<'a> Header<'a> {
    pub const fn fixed(name: &'static [u8], value: &'static [u8]) -> Header<'static> {
        Header {
            name,
            value,
            flags: NV_NO_COPY,
        }
    }
    pub fn copied(name: &'a [u8], value: &'a [u8]) -> Self {
        Header {
            name,
            value,
            flags: 0,
        }
    }
    pub fn name(&self) -> &[u8] {
        self.name
    }
    pub fn value(&self) -> &[u8] {
        self.value
    }
    fn raw(&self) -> ng::nghttp2_nv {
        ng::nghttp2_nv {
            // The C struct lacks `const`, but nghttp2 does not write through these pointers.
            name: self.name.as_ptr().cast_mut(),
            value: self.value.as_ptr().cast_mut(),
            namelen: self.name.len(),
            valuelen: self.value.len(),
            flags: self.flags,
        }
    }
}

/// The destination for response body bytes, which is nghttp2's frame buffer.
pub struct Sink {
    at: *mut u8,
    left: usize,
    written: usize,
}

impl BodyBuffer for Sink {
    fn put(&mut self, bytes: &[u8]) -> usize {
        let n = bytes.len().min(self.left);
        // SAFETY: `at` is writable for `left` bytes. It points into nghttp2's buffer, which is valid for the callback
        // that owns this sink and cannot overlap the caller's memory.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.at, n);
            self.at = self.at.add(n);
        }
        self.left -= n;
        self.written += n;
        n
    }
}

/// The state of a response body after its source has written to the [`Sink`].
pub enum Body {
    /// More data follows.
    More,
    /// The source has written all its data, but the body is not complete.
    Emptied,
    /// Nothing was written. The source calls [`SessionOps::resume`] when it has more data.
    Later,
    /// The body is complete, and the stream ends.
    End,
    /// The body is complete. Trailers follow, which the source submitted during this callback.
    Trailers,
}

/// Receives the events of a session. `key` is the value that `begin_stream` returned for the stream.
pub trait Handler {
    /// Handles a new stream. Returns its key, or `None` to refuse the stream.
    fn begin_stream(&mut self, ops: &mut SessionOps, stream_id: i32) -> Option<usize>;
    /// Handles a header or a trailer. The session does not validate it (see [`request`]).
    fn header(&mut self, key: usize, name: &[u8], value: &[u8]);
    fn headers_complete(&mut self, ops: &mut SessionOps, key: usize, end_stream: bool);
    fn data(&mut self, ops: &mut SessionOps, key: usize, chunk: &[u8]);
    fn end_stream(&mut self, ops: &mut SessionOps, key: usize);
    fn ping(&mut self, ops: &mut SessionOps);
    fn ping_ack(&mut self, ops: &mut SessionOps);
    /// Writes the next bytes of the response body of stream `key` to `sink`.
    fn body(&mut self, ops: &mut SessionOps, key: usize, sink: &mut Sink) -> Body;
    /// Handles the closing of a stream by either side. The session does not use `key` again.
    fn closed(&mut self, key: usize, error_code: u32);
    /// Handles the sending of a GOAWAY frame that reports an error.
    fn terminated(&mut self, _reason: &str) {}
}

/// nghttp2 callbacks and options, created once and shared by all sessions.
pub struct Template {
    callbacks: *mut ng::nghttp2_session_callbacks,
    option: *mut ng::nghttp2_option,
    settings: [ng::nghttp2_settings_entry; 3],
}

impl Template {
    pub fn new(max_concurrent_streams: u32, max_header_bytes: u32) -> Arc<Self> {
        let mut callbacks = ptr::null_mut();
        let mut option = ptr::null_mut();
        // SAFETY: both constructors either write a valid pointer or fail for lack of memory, which is checked. The
        // setters only store function pointers and numbers in the new objects.
        unsafe {
            assert_eq!(
                ng::nghttp2_session_callbacks_new(&mut callbacks),
                0,
                "out of memory"
            );
            assert_eq!(ng::nghttp2_option_new(&mut option), 0, "out of memory");
            ng::nghttp2_session_callbacks_set_on_begin_headers_callback(
                callbacks,
                Some(on_begin_headers),
            );
            ng::nghttp2_session_callbacks_set_on_header_callback(callbacks, Some(on_header));
            ng::nghttp2_session_callbacks_set_on_frame_recv_callback(
                callbacks,
                Some(on_frame_recv),
            );
            ng::nghttp2_session_callbacks_set_on_data_chunk_recv_callback(
                callbacks,
                Some(on_data_chunk),
            );
            ng::nghttp2_session_callbacks_set_on_stream_close_callback(
                callbacks,
                Some(on_stream_close),
            );
            ng::nghttp2_session_callbacks_set_on_frame_send_callback(
                callbacks,
                Some(on_frame_send),
            );
            ng::nghttp2_option_set_no_closed_streams(option, 1);
            ng::nghttp2_option_set_no_http_messaging(option, 1);
            ng::nghttp2_option_set_no_auto_window_update(option, 1);
            ng::nghttp2_option_set_stream_reset_rate_limit(option, NO_LIMIT, NO_LIMIT);
            ng::nghttp2_option_set_glitch_rate_limit(option, NO_LIMIT, NO_LIMIT);
        }
        let entry = |settings_id, value| ng::nghttp2_settings_entry { settings_id, value };
        Arc::new(Template {
            callbacks,
            option,
            settings: [
                entry(SETTINGS_MAX_CONCURRENT_STREAMS, max_concurrent_streams),
                entry(SETTINGS_INITIAL_WINDOW_SIZE, FIRST_WINDOW_BYTES),
                entry(SETTINGS_MAX_HEADER_LIST_SIZE, max_header_bytes),
            ],
        })
    }
}

// SAFETY: nothing writes to callbacks and options once `new` has returned, and nghttp2 only copies from them.
unsafe impl Send for Template {}
// SAFETY: the callbacks and options are read-only once `new` has returned.
unsafe impl Sync for Template {}

impl Drop for Template {
    fn drop(&mut self) {
        // SAFETY: the matching constructors created both objects, and they are freed once. Sessions keep their own
        // copies.
        unsafe {
            ng::nghttp2_session_callbacks_del(self.callbacks);
            ng::nghttp2_option_del(self.option);
        }
    }
}

/// Submits frames on a session. Usable inside callbacks. Nothing is sent before [`Session::pull`].
pub struct SessionOps {
    raw: *mut ng::nghttp2_session,
}

impl SessionOps {
    /// Submits response headers. If `has_body` is true, [`Handler::body`] supplies the body. Otherwise the headers end
    /// the stream.
    pub fn respond(&mut self, stream_id: i32, key: usize, headers: &[Header<'_>], has_body: bool) {
        let (nv, n) = raw_headers(headers);
        let provider = ng::nghttp2_data_provider2 {
            source: ng::nghttp2_data_source { ptr: tag(key) },
            read_callback: Some(on_body),
        };
        let provider_ptr = if has_body {
            &provider as *const _
        } else {
            ptr::null()
        };
        // SAFETY: the session lives as long as `self`. nghttp2 copies the array, the provider and all non-static
        // strings before it returns.
        unsafe { ng::nghttp2_submit_response2(self.raw, stream_id, nv.as_ptr(), n, provider_ptr) };
    }

    /// Submits trailers. Call this only from [`Handler::body`], which must then return [`Body::Trailers`].
    pub fn trailers(&mut self, stream_id: i32, headers: &[Header<'_>]) {
        let (nv, n) = raw_headers(headers);
        // SAFETY: the session lives as long as `self`. nghttp2 copies the array and all non-static strings.
        unsafe { ng::nghttp2_submit_trailer(self.raw, stream_id, nv.as_ptr(), n) };
    }

    /// Resumes a response that [`Body::Later`] deferred, so that [`Handler::body`] is called again.
    pub fn resume(&mut self, stream_id: i32) {
        // SAFETY: an unknown stream only causes an error return. Such a stream is closed and needs no resuming.
        unsafe { ng::nghttp2_session_resume_data(self.raw, stream_id) };
    }

    /// Sets a stream's receive window so that the client may send `bytes` in total. Assumes that [`SessionOps::taken`]
    /// has not been called for the stream.
    pub fn grow_window(&mut self, stream_id: i32, bytes: usize) {
        let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
        // SAFETY: queues a frame; unknown streams are ignored.
        unsafe { ng::nghttp2_session_set_local_window_size(self.raw, 0, stream_id, bytes) };
    }

    /// Marks `bytes` received bytes of a stream as consumed, which allows the client to send that many more.
    pub fn taken(&mut self, stream_id: i32, bytes: usize) {
        // SAFETY: at most queues a frame; unknown streams are ignored.
        unsafe { ng::nghttp2_session_consume_stream(self.raw, stream_id, bytes) };
    }

    pub fn reset(&mut self, stream_id: i32, error_code: u32) {
        // SAFETY: queues a frame; unknown streams are ignored.
        unsafe { ng::nghttp2_submit_rst_stream(self.raw, 0, stream_id, error_code) };
    }

    pub fn ping(&mut self) {
        // SAFETY: queues a frame; a null payload means eight zero bytes.
        unsafe { ng::nghttp2_submit_ping(self.raw, 0, ptr::null()) };
    }

    /// Submits a graceful GOAWAY that still allows new streams, and a PING. The PING's acknowledgement shows that the
    /// client has seen the GOAWAY.
    pub fn shutdown_notice(&mut self) {
        // SAFETY: queues a frame.
        unsafe { ng::nghttp2_submit_shutdown_notice(self.raw) };
        self.ping();
    }

    /// Submits a GOAWAY that refuses all streams after the last one processed.
    pub fn goaway(&mut self, error_code: u32, debug: &'static [u8]) {
        // SAFETY: the debug data is copied by nghttp2.
        unsafe {
            let last = ng::nghttp2_session_get_last_proc_stream_id(self.raw);
            ng::nghttp2_submit_goaway(self.raw, 0, last, error_code, debug.as_ptr(), debug.len());
        }
    }

    fn key(&mut self, stream_id: i32) -> Option<usize> {
        // SAFETY: only looks up the stream. The result is null if the stream is closed or has no key.
        untag(unsafe { ng::nghttp2_session_get_stream_user_data(self.raw, stream_id) })
    }
}

/// The state that callbacks reach through the session's user data.
struct Context<'a> {
    handler: &'a mut dyn Handler,
    round: &'a mut Round,
}

/// The server side of one HTTP/2 connection.
pub struct Session {
    ops: SessionOps,
    round: Round,
    _template: Arc<Template>,
}

// SAFETY: nghttp2 keeps no global or thread-local state. This value owns the pointer exclusively, and all access is
// through `&mut self` or plain getters. The session can therefore move to another thread between calls.
unsafe impl Send for Session {}

impl Session {
    pub fn server(template: &Arc<Template>) -> Session {
        let mut raw = ptr::null_mut();
        // SAFETY: the callbacks and options are valid because the template is alive. The user data is null until
        // `receive` or `pull` runs. nghttp2 copies the settings array.
        unsafe {
            let rc = ng::nghttp2_session_server_new2(
                &mut raw,
                template.callbacks,
                ptr::null_mut(),
                template.option,
            );
            assert_eq!(rc, 0, "out of memory");
            ng::nghttp2_submit_settings(
                raw,
                0,
                template.settings.as_ptr(),
                template.settings.len(),
            );
            ng::nghttp2_session_set_local_window_size(raw, 0, 0, CONNECTION_WINDOW_BYTES);
        }
        Session {
            ops: SessionOps { raw },
            round: Round::default(),
            _template: template.clone(),
        }
    }

    pub fn ops(&mut self) -> &mut SessionOps {
        &mut self.ops
    }

    /// Runs `call`, during which nghttp2's callbacks reach `handler`.
    fn with_handler<T>(
        &mut self,
        handler: &mut dyn Handler,
        call: impl FnOnce(*mut ng::nghttp2_session) -> T,
    ) -> T {
        let (raw, round) = (self.ops.raw, &mut self.round);
        let mut context = Context { handler, round };
        // SAFETY: the user data points to a live local for the duration of `call`, and is cleared afterwards.
        // Callbacks read it with its actual type, `*mut Context`.
        unsafe {
            ng::nghttp2_session_set_user_data(raw, (&raw mut context).cast::<c_void>());
            let result = call(raw);
            ng::nghttp2_session_set_user_data(raw, ptr::null_mut());
            result
        }
    }

    /// Processes bytes from the client, and invokes `handler` for the resulting events.
    pub fn receive(&mut self, bytes: &[u8], handler: &mut dyn Handler) -> Result<(), SessionError> {
        // SAFETY: mem_recv2 reads `bytes.len()` bytes and keeps no pointer.
        let n = self.with_handler(handler, |raw| unsafe {
            ng::nghttp2_session_mem_recv2(raw, bytes.as_ptr(), bytes.len())
        });
        if n < 0 {
            Err(SessionError(n as c_int))
        } else {
            Ok(())
        }
    }

    /// Returns the next bytes to send, or `None` if there are none at the moment.
    pub fn pull(&mut self, handler: &mut dyn Handler) -> Result<Option<&[u8]>, SessionError> {
        let mut finishes_round = self.round.is_over();
        loop {
            if finishes_round {
                for stream_id in self.round.finish() {
                    self.ops.resume(stream_id);
                }
            }
            let mut data = ptr::null();
            // SAFETY: mem_send2 points `data` at n bytes that stay valid until the session is used again, which the
            // borrow of `self` enforces.
            unsafe {
                match self
                    .with_handler(handler, |raw| ng::nghttp2_session_mem_send2(raw, &mut data))
                {
                    0 => {}
                    n if n > 0 => return Ok(Some(std::slice::from_raw_parts(data, n as usize))),
                    n => return Err(SessionError(n as c_int)),
                }
            }
            // Without a window, streams may still be waiting. A new round would give the next window to the oldest.
            finishes_round = self.round.is_in_progress() && self.has_send_window();
            if !finishes_round {
                return Ok(None);
            }
        }
    }

    fn has_send_window(&self) -> bool {
        // SAFETY: a plain getter.
        unsafe { ng::nghttp2_session_get_remote_window_size(self.ops.raw) > 0 }
    }

    /// Returns the number of queued outbound frames, excluding DATA frames.
    pub fn waiting_frames(&self) -> usize {
        // SAFETY: a plain getter.
        unsafe { ng::nghttp2_session_get_outbound_queue_size(self.ops.raw) }
    }

    /// Returns whether the session has nothing more to receive or send, so that the connection can be closed.
    pub fn finished(&self) -> bool {
        // SAFETY: plain getters.
        unsafe {
            ng::nghttp2_session_want_read(self.ops.raw) == 0
                && ng::nghttp2_session_want_write(self.ops.raw) == 0
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // SAFETY: server_new2 created the session. It is freed once, and never inside a callback, because `SessionOps`
        // cannot drop a `Session`. nghttp2_session_del does not invoke on_stream_close, so no callback needs the (null)
        // user data.
        unsafe { ng::nghttp2_session_del(self.ops.raw) };
    }
}

/// Encodes a stream key as a pointer. The value is offset by one, so that null means no key.
fn tag(key: usize) -> *mut c_void {
    (key + 1) as *mut c_void
}

fn untag(p: *mut c_void) -> Option<usize> {
    (p as usize).checked_sub(1)
}

fn raw_headers(headers: &[Header<'_>]) -> ([ng::nghttp2_nv; MAX_SUBMITTED_HEADERS], usize) {
    const EMPTY: ng::nghttp2_nv = ng::nghttp2_nv {
        name: ptr::null_mut(),
        value: ptr::null_mut(),
        namelen: 0,
        valuelen: 0,
        flags: 0,
    };
    let mut nv = [EMPTY; MAX_SUBMITTED_HEADERS];
    let n = headers.len().min(MAX_SUBMITTED_HEADERS);
    for (slot, header) in nv.iter_mut().zip(headers) {
        *slot = header.raw();
    }
    (nv, n)
}

/// Returns the handler that the session's user data points to, or `None` if the user data is null.
///
/// # Safety
/// `user` must be null or the pointer that `receive` or `pull` set. This holds inside a callback.
unsafe fn handler<'a>(user: *mut c_void) -> Option<&'a mut dyn Handler> {
    // SAFETY: the caller guarantees that `user` is null or points to a live `Context`.
    unsafe { user.cast::<Context>().as_mut() }.map(|c| &mut *c.handler)
}

// The nghttp2 callbacks. nghttp2 calls each from within mem_recv2 or mem_send2. It passes the same session, a frame
// that is valid for the duration of the callback, and the user data that `receive` or `pull` set. The SAFETY
// comments below call this the callback contract.

unsafe extern "C" fn on_begin_headers(
    raw: *mut ng::nghttp2_session,
    frame: *const ng::nghttp2_frame,
    user: *mut c_void,
) -> c_int {
    // SAFETY: the callback contract holds, and every frame starts with `hd`.
    let (head, handler) = unsafe { ((*frame).hd, handler(user)) };
    // SAFETY: the frame's type selects the field of the union.
    if head.type_ != FRAME_HEADERS || unsafe { (*frame).headers.cat } != ng::NGHTTP2_HCAT_REQUEST {
        return 0;
    }
    let Some(handler) = handler else {
        return ng::NGHTTP2_ERR_CALLBACK_FAILURE;
    };
    match handler.begin_stream(&mut SessionOps { raw }, head.stream_id) {
        Some(key) => {
            // SAFETY: the session is live, and nghttp2 never dereferences the tag.
            unsafe { ng::nghttp2_session_set_stream_user_data(raw, head.stream_id, tag(key)) };
            0
        }
        None => {
            // SAFETY: the session is live.
            unsafe { ng::nghttp2_submit_rst_stream(raw, 0, head.stream_id, code::REFUSED_STREAM) };
            ng::NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE
        }
    }
}

unsafe extern "C" fn on_header(
    raw: *mut ng::nghttp2_session,
    frame: *const ng::nghttp2_frame,
    name: *const u8,
    name_len: usize,
    value: *const u8,
    value_len: usize,
    _flags: u8,
    user: *mut c_void,
) -> c_int {
    // SAFETY: the callback contract holds, and every frame starts with `hd`.
    let (head, handler) = unsafe { ((*frame).hd, handler(user)) };
    if let (Some(handler), Some(key)) = (handler, SessionOps { raw }.key(head.stream_id)) {
        // SAFETY: both buffers have the given lengths until the callback returns.
        let name = unsafe { std::slice::from_raw_parts(name, name_len) };
        let value = unsafe { std::slice::from_raw_parts(value, value_len) };
        handler.header(key, name, value);
    }
    0
}

unsafe extern "C" fn on_frame_recv(
    raw: *mut ng::nghttp2_session,
    frame: *const ng::nghttp2_frame,
    user: *mut c_void,
) -> c_int {
    // SAFETY: the callback contract holds, and every frame starts with `hd`.
    let (head, Some(handler)) = (unsafe { ((*frame).hd, handler(user)) }) else {
        return ng::NGHTTP2_ERR_CALLBACK_FAILURE;
    };
    let end_stream = head.flags & FLAG_END_STREAM != 0;
    let mut ops = SessionOps { raw };
    match head.type_ {
        FRAME_HEADERS => {
            if let Some(key) = ops.key(head.stream_id) {
                handler.headers_complete(&mut ops, key, end_stream);
                if end_stream {
                    handler.end_stream(&mut ops, key);
                }
            }
        }
        FRAME_DATA if end_stream => {
            if let Some(key) = ops.key(head.stream_id) {
                handler.end_stream(&mut ops, key);
            }
        }
        FRAME_PING if head.flags & FLAG_ACK != 0 => handler.ping_ack(&mut ops),
        FRAME_PING => handler.ping(&mut ops),
        _ => {}
    }
    0
}

unsafe extern "C" fn on_data_chunk(
    raw: *mut ng::nghttp2_session,
    _flags: u8,
    stream_id: i32,
    data: *const u8,
    len: usize,
    user: *mut c_void,
) -> c_int {
    let mut ops = SessionOps { raw };
    // SAFETY: the callback contract holds.
    unsafe { ng::nghttp2_session_consume_connection(raw, len) };
    if let (Some(handler), Some(key)) = (unsafe { handler(user) }, ops.key(stream_id)) {
        // SAFETY: `data` has `len` bytes until the callback returns.
        let chunk = unsafe { std::slice::from_raw_parts(data, len) };
        handler.data(&mut ops, key, chunk);
    }
    0
}

unsafe extern "C" fn on_stream_close(
    raw: *mut ng::nghttp2_session,
    stream_id: i32,
    error_code: u32,
    user: *mut c_void,
) -> c_int {
    // SAFETY: the callback contract holds.
    let handler = unsafe { handler(user) };
    if let (Some(handler), Some(key)) = (handler, SessionOps { raw }.key(stream_id)) {
        handler.closed(key, error_code);
    }
    0
}

/// Resets a stream whose response ends before its request, so that the client stops sending (RFC 9113, section 8.1).
/// Also reports a GOAWAY frame with an error.
unsafe extern "C" fn on_frame_send(
    raw: *mut ng::nghttp2_session,
    frame: *const ng::nghttp2_frame,
    user: *mut c_void,
) -> c_int {
    // SAFETY: the callback contract holds, and every frame starts with `hd`.
    let (head, handler) = unsafe { ((*frame).hd, handler(user)) };
    let ends_response =
        matches!(head.type_, FRAME_HEADERS | FRAME_DATA) && head.flags & FLAG_END_STREAM != 0;
    // SAFETY: the session is live.
    if ends_response
        && unsafe { ng::nghttp2_session_get_stream_remote_close(raw, head.stream_id) } == 0
    {
        unsafe { ng::nghttp2_submit_rst_stream(raw, 0, head.stream_id, code::NO_ERROR) };
    }
    // SAFETY: the frame's type selects the field of the union.
    if head.type_ == FRAME_GOAWAY
        && let goaway = unsafe { (*frame).goaway }
        && goaway.error_code != code::NO_ERROR
    {
        // SAFETY: nghttp2 returns a static string for every code.
        let name = unsafe { CStr::from_ptr(ng::nghttp2_http2_strerror(goaway.error_code)) };
        let mut reason = name.to_string_lossy().into_owned();
        if goaway.opaque_data_len > 0 {
            // SAFETY: the frame owns this many bytes of debug data.
            let detail =
                unsafe { std::slice::from_raw_parts(goaway.opaque_data, goaway.opaque_data_len) };
            reason = format!("{reason}: {}", String::from_utf8_lossy(detail));
        }
        if let Some(handler) = handler {
            handler.terminated(&reason);
        }
    }
    0
}

unsafe extern "C" fn on_body(
    raw: *mut ng::nghttp2_session,
    stream_id: i32,
    buf: *mut u8,
    len: usize,
    data_flags: *mut u32,
    source: *mut ng::nghttp2_data_source,
    user: *mut c_void,
) -> ng::nghttp2_ssize {
    // SAFETY: the callback contract holds. Every data source is submitted with a tag in `ptr`.
    let (context, tagged) = unsafe { (user.cast::<Context>().as_mut(), (*source).ptr) };
    // SAFETY: nghttp2 lends the flags until the callback returns.
    let data_flags = unsafe { &mut *data_flags };
    let (Some(Context { handler, round }), Some(key)) = (context, untag(tagged)) else {
        return ng::NGHTTP2_ERR_CALLBACK_FAILURE as ng::nghttp2_ssize;
    };
    if !round.admit(stream_id) {
        return ng::NGHTTP2_ERR_DEFERRED as ng::nghttp2_ssize;
    }
    let mut sink = Sink {
        at: buf,
        left: len,
        written: 0,
    };
    let verdict = handler.body(&mut SessionOps { raw }, key, &mut sink);
    match verdict {
        // An emptied stream parks when it is next selected, so it delays no other stream and begins no round.
        Body::Emptied if !round.is_in_progress() => {}
        Body::More | Body::Emptied => {
            // SAFETY: the session is live.
            let newest = unsafe { ng::nghttp2_session_get_last_proc_stream_id(raw) };
            round.mark_served(stream_id, newest)
        }
        Body::Later => return ng::NGHTTP2_ERR_DEFERRED as ng::nghttp2_ssize,
        Body::End => *data_flags |= ng::NGHTTP2_DATA_FLAG_EOF,
        Body::Trailers => {
            *data_flags |= ng::NGHTTP2_DATA_FLAG_EOF | ng::NGHTTP2_DATA_FLAG_NO_END_STREAM
        }
    }
    sink.written as ng::nghttp2_ssize
}

#[cfg(test)]
mod tests;
