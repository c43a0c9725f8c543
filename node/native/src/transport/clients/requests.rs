//! Interprets HTTP/2 streams as gRPC calls (unary and streaming) and plain HTTP requests.
//!
//! [`CallHandler`] implements [`Handler`]. It combines the two things that a callback needs: the connection's state
//! and the shared `LoopContext`. The `responses` module completes calls. These rules apply:
//!
//! * A call is announced to Python when its request is complete (unary, HTTP) or when it opens (streaming). If an
//!   announced call ends early for a reason that did not come from Python, it is reported as cancelled, once.
//! * Rejected requests (unknown method, too large, malformed) are answered here and never reach Python.
//! * `admission` bounds the memory of each connection, based on its received request bytes and unsent response bytes.
//!   `stream_backlog` counts the bytes queued on streams, and `Exchange::answers_queued` counts all other unsent
//!   responses. Python uses both counts for backpressure.

use super::calls::{Call, KEPT_BUFFER_BYTES, Kind, Method, ResponseEnd};
use super::context::CallHandler;
use crate::locks::lock;
use crate::transport::net::failures::{Reporter, Side};
use crate::transport::net::timers::Timer;
use crate::transport::protocol::body_buffer::BodyBuffer;
use crate::transport::protocol::grpc::{self, FirstMessage, status};
use crate::transport::protocol::gzip;
use crate::transport::protocol::h2::request::{Malformed, RequestCheck};
use crate::transport::protocol::h2::{Body, Handler, Header, SessionOps, Sink, code};
use crate::transport::protocol::http::{HttpReply, HttpRequest, Metadata};
use crate::transport::protocol::http1;
use crate::transport::protocol::responder::Responder;
use crate::transport::queues::config::COMMON_NAME;
use crate::transport::queues::counters::{add, sub};
use crate::transport::queues::inbox::{Event, Inbox};
use crate::transport::queues::stream_backlog::StreamBacklog;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Number of too-frequent pings tolerated before a client receives GOAWAY, as in the gRPC libraries.
const MAX_PING_STRIKES: u32 = 2;

/// Limit for all request bytes buffered on a connection, as a multiple of `max_queued_bytes_per_connection`. It bounds
/// the data that many requests can send within their initial windows.
const MAX_RECEIVED_FACTOR: usize = 4;
const TOO_MANY_PARTIAL_REQUESTS: &str = "too many partially sent requests on this connection";

/// nghttp2's objection to the GOAWAY with which grpc-go closes a connection normally. That frame names a stream of the
/// client, although RFC 9113 requires one of the server.
const CLOSED_BY_GO_CLIENT: &str = "GOAWAY: invalid last_stream_id";

const GRPC_STATUS_OK: Header = Header::fixed(b"grpc-status", b"0");

impl Handler for CallHandler<'_> {
    fn begin_stream(&mut self, _ops: &mut SessionOps, stream_id: i32) -> Option<usize> {
        self.open(stream_id)
    }

    fn header(&mut self, key: usize, name: &[u8], value: &[u8]) {
        let config = &self.context.exchange.config;
        let call = self.context.calls.get(key);
        // 32 bytes of overhead per field (RFC 9113)
        call.header_bytes += name.len() + value.len() + 32;
        if !call.check.field(name, value) || call.header_bytes > config.max_header_bytes {
            return;
        }
        match name {
            b":path" => {
                if self.connection.last_path != value {
                    self.connection.last_path = value.to_vec();
                    self.connection.last_method = self.context.methods.get(value).copied();
                }
                call.method = self.connection.last_method;
                if call.method.is_none() {
                    http_request(call).path = String::from_utf8_lossy(value).into_owned();
                }
            }
            b":authority" => value.clone_into(&mut self.connection.last_authority),
            b"origin" | b"sec-fetch-site" if call.method.is_none() => {
                let site = &mut http_request(call).site;
                site.header(name, value);
                site.header(b"host", &self.connection.last_authority);
            }
            b":method" if value != b"POST" => {
                http_request(call).method = String::from_utf8_lossy(value).into_owned()
            }
            b"content-type" => call.is_grpc = value.starts_with(b"application/grpc"),
            b"grpc-timeout" => {
                call.deadline = grpc::timeout(value).and_then(|t| self.context.now.checked_add(t))
            }
            b"grpc-encoding" if value != b"identity" => call.encoding = Some(value.to_vec()),
            _ => {}
        }
        let name = match call.method {
            Some(_) => name,
            None => name
                .strip_prefix(http1::METADATA_PREFIX.as_bytes())
                .unwrap_or(name),
        };
        for (i, captured) in config.capture.iter().enumerate() {
            if captured == name && name != COMMON_NAME && !self.context.exchange.is_paused(i) {
                let all = call
                    .metadata
                    .get_or_insert_with(|| vec![None; config.capture.len()].into());
                all[i].get_or_insert_with(|| value.to_vec());
            }
        }
    }

    fn headers_complete(&mut self, ops: &mut SessionOps, key: usize, end_stream: bool) {
        let is_trailers = !matches!(self.context.calls.get(key).kind, Kind::New);
        if !self.passes(ops, key, |check| check.block_complete(end_stream)) || is_trailers {
            return;
        }
        let config = &self.context.exchange.config;
        let call = self.context.calls.get(key);
        if call.header_bytes > config.max_header_bytes {
            let text = format!(
                "request headers are larger than {} bytes",
                config.max_header_bytes
            );
            return self.refuse(ops, key, status::RESOURCE_EXHAUSTED, 431, &text);
        }
        let counters = &self.context.exchange.counters;
        if !call.is_grpc {
            call.kind = Kind::Http;
            if call.method.is_some() {
                return self.refuse(
                    ops,
                    key,
                    status::INTERNAL,
                    415,
                    "content-type is not application/grpc",
                );
            }
            add(&counters.http_calls, 1);
            return self.await_body(key);
        }
        if !self.connection.scope.serves_grpc() {
            let text = "this address serves only HTTP";
            return self.refuse(ops, key, status::UNIMPLEMENTED, 404, text);
        }
        let Some(method) = call.method else {
            let path = call.http.as_ref().map_or("", |http| &http.path).to_owned();
            let text = unknown_method(&self.context.methods, &path);
            return self.refuse(ops, key, status::UNIMPLEMENTED, 404, &text);
        };
        if let Some(at) = call.deadline {
            self.context.timers.set(at, Timer::Call(call.id));
        }
        match method.streaming {
            false => {
                self.begin_unary(key);
                self.await_body(key);
            }
            true => self.begin_stream(key, method),
        }
    }

    fn data(&mut self, ops: &mut SessionOps, key: usize, chunk: &[u8]) {
        if !self.passes(ops, key, |check| check.data(chunk.len())) {
            return;
        }
        let config = &self.context.exchange.config;
        let call = self.context.calls.get(key);
        let most = config
            .max_queued_bytes_per_connection
            .saturating_mul(MAX_RECEIVED_FACTOR);
        if self.connection.admission.received + chunk.len() > most {
            return self.fail(
                ops,
                key,
                status::RESOURCE_EXHAUSTED,
                TOO_MANY_PARTIAL_REQUESTS,
            );
        }
        self.connection.admission.received += chunk.len();
        call.progress
            .advance(self.context.now, call.received.len(), chunk.len());
        call.received.extend_from_slice(chunk);
        if !matches!(call.kind, Kind::Unary) {
            ops.taken(call.stream_id, chunk.len());
        }
        match call.kind {
            Kind::Stream => self.stream_messages(ops, key),
            Kind::Unary => {
                let received = call.received.len();
                match grpc::first_message(&call.received, config.max_message_bytes) {
                    FirstMessage::Incomplete => self.reserve_request_bytes(key),
                    FirstMessage::Message(len) if received == len + grpc::PREFIX_BYTES => {}
                    FirstMessage::Compressed(len) if received == len + grpc::PREFIX_BYTES => {
                        self.decompress(ops, key, most);
                    }
                    FirstMessage::Message(_) | FirstMessage::Compressed(_) => self.fail(
                        ops,
                        key,
                        status::INTERNAL,
                        "a unary request must have exactly one message",
                    ),
                    bad => self.fail_message(ops, key, bad),
                }
            }
            _ => {
                if call.received.len() > config.max_http_body_bytes {
                    self.refuse(
                        ops,
                        key,
                        status::RESOURCE_EXHAUSTED,
                        413,
                        "the body is too large",
                    );
                }
            }
        }
    }

    fn end_stream(&mut self, ops: &mut SessionOps, key: usize) {
        self.context.calls.get(key).half_closed = true;
        if !self.passes(ops, key, RequestCheck::end) {
            return;
        }
        let call = self.context.calls.get(key);
        let received = call.received.len();
        match call.kind {
            Kind::Unary => {
                // `data` has checked that there is at most one message, and its size.
                if !matches!(
                    grpc::first_message(&call.received, usize::MAX),
                    FirstMessage::Message(_)
                ) {
                    let text = "the request ended before its message was complete";
                    return self.fail(ops, key, status::INTERNAL, text);
                }
                self.complete(key);
            }
            Kind::Stream if received > 0 => {
                self.fail(
                    ops,
                    key,
                    status::INTERNAL,
                    "the request ended in the middle of a message",
                );
            }
            Kind::Stream => self
                .context
                .inbox
                .push(Event::StreamHalfClose { call: call.id }),
            Kind::Http => {
                self.release_request(key);
                let call = self.context.calls.get(key);
                let mut request = call.http.take().unwrap_or_default();
                if request.method.is_empty() {
                    request.method.push_str("POST");
                }
                request.body = std::mem::take(&mut call.received);
                request.metadata = call.metadata.take();
                self.requested(ops, key, request);
            }
            Kind::Free | Kind::New | Kind::Over => {}
        }
    }

    fn ping(&mut self, ops: &mut SessionOps) {
        let now = self.context.now;
        // Allow 10% tolerance for the client's timers and for network jitter.
        let interval = self
            .context
            .exchange
            .config
            .keepalive_min_interval
            .mul_f32(0.9);
        if std::mem::take(&mut self.connection.sent_since_ping) {
            self.connection.ping_strikes = 0;
        } else if self
            .connection
            .last_ping
            .is_some_and(|last| now.duration_since(last) < interval)
        {
            self.connection.ping_strikes += 1;
        } else {
            self.connection.ping_strikes = self.connection.ping_strikes.saturating_sub(1);
        }
        self.connection.last_ping = Some(now);
        if self.connection.ping_strikes > MAX_PING_STRIKES && !self.connection.closing {
            add(&self.context.exchange.counters.too_many_pings, 1);
            ops.goaway(code::ENHANCE_YOUR_CALM, b"too_many_pings");
            self.connection.closing = true;
        }
    }

    fn ping_ack(&mut self, ops: &mut SessionOps) {
        if self.connection.draining && !self.connection.drained {
            self.connection.drained = true;
            ops.goaway(code::NO_ERROR, b"");
        }
    }

    fn body(&mut self, ops: &mut SessionOps, key: usize, sink: &mut Sink) -> Body {
        self.connection.sent_since_ping = true;
        let given = self.write_body(ops, key, sink);
        let call = self.context.calls.get(key);
        if !matches!(given, Body::End) || !call.is_grpc {
            return given;
        }
        match &call.ending {
            None | Some(ResponseEnd::Plain) => Body::End,
            Some(ResponseEnd::Status(0, text)) if text.is_empty() => {
                ops.trailers(call.stream_id, &[GRPC_STATUS_OK]);
                Body::Trailers
            }
            Some(ResponseEnd::Status(status, text)) => {
                let status = status.to_string();
                let headers = [
                    Header::copied(b"grpc-status", status.as_bytes()),
                    Header::copied(b"grpc-message", text),
                ];
                ops.trailers(call.stream_id, &headers);
                Body::Trailers
            }
        }
    }

    fn closed(&mut self, key: usize, _error_code: u32) {
        self.forget(key);
    }

    fn terminated(&mut self, reason: &str) {
        if !reason.ends_with(CLOSED_BY_GO_CLIENT) {
            self.report(Side::Client, format!("http2: {reason}"));
        }
    }
}

/// Subtracts `n` sent bytes from a stream's backlog, and emits a drained event if the sender is waiting for one.
fn note_sent(inbox: &mut Inbox, call: &Call, n: usize) {
    if call.backlog.as_ref().is_some_and(|backlog| backlog.sent(n)) {
        inbox.push(Event::StreamDrained { call: call.id });
    }
}

fn http_request(call: &mut Call) -> &mut HttpRequest {
    call.http.get_or_insert_default()
}

/// Returns the error text for an RPC path that is not registered.
pub(super) fn unknown_method(methods: &HashMap<Vec<u8>, Method>, path: &str) -> String {
    let Some((service, method)) = path.strip_prefix('/').and_then(|p| p.rsplit_once('/')) else {
        return format!("malformed method name: {path:?}");
    };
    let known = methods.keys().any(|k| {
        k.get(1..)
            .is_some_and(|k| k.starts_with(format!("{service}/").as_bytes()))
    });
    if known {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    }
}

impl CallHandler<'_> {
    /// Records a failure on this connection for the log.
    pub(super) fn report(&self, side: Side, reason: String) {
        let reporter = Reporter {
            failures: self.context.exchange.failures.clone(),
            side,
            remote: self.connection.remote,
        };
        reporter.failed(reason);
    }

    /// Runs a check on a request, and resets its stream if it is malformed. Returns whether to process the request further.
    fn passes(
        &mut self,
        ops: &mut SessionOps,
        slot: usize,
        check: impl FnOnce(&mut RequestCheck) -> Result<(), Malformed>,
    ) -> bool {
        let call = self.context.calls.get(slot);
        if matches!(call.kind, Kind::Over) {
            return false;
        }
        let Err(reason) = check(&mut call.check) else {
            return true;
        };
        self.report(Side::Request, format!("http2: malformed request: {reason}"));
        self.note_failed(slot);
        self.abort(ops, slot, code::PROTOCOL_ERROR);
        false
    }

    /// Allocates a slot for a new request. Returns `None` if the maximum number of calls is reached.
    pub fn open(&mut self, stream_id: i32) -> Option<usize> {
        let counters = &self.context.exchange.counters;
        let slot = self.context.calls.open(self.connection.token, stream_id)?;
        self.context
            .exchange
            .call_connections
            .set(slot, self.connection.token);
        self.context.calls.get(slot).place = self.connection.calls.len();
        self.connection.calls.push(slot as u32);
        add(&counters.calls, 1);
        add(&counters.calls_started, 1);
        Some(slot)
    }

    pub(super) fn begin_unary(&mut self, slot: usize) {
        self.context.calls.get(slot).kind = Kind::Unary;
        add(&self.context.exchange.counters.unary_calls, 1);
    }

    /// Opens a streaming call and announces it to Python.
    pub(super) fn begin_stream(&mut self, slot: usize, method: Method) {
        let call = self.context.calls.get(slot);
        call.kind = Kind::Stream;
        call.announced = true;
        add(&self.context.exchange.counters.stream_calls, 1);
        let all = &self.context.exchange.streams_queued;
        let backlog = Arc::new(StreamBacklog::new(&self.connection.streams_queued, all));
        call.backlog = Some(backlog.clone());
        let id = call.id;
        lock(&self.context.exchange.streams).insert(id, backlog);
        let metadata = self.metadata(slot);
        self.context.inbox.push(Event::StreamOpen {
            call: id,
            method: method.id,
            metadata,
        });
    }

    /// Takes the metadata to pass to Python with a call, and adds the call's remaining time and the client
    /// certificate's common name if those are enabled. Also starts the call's trace.
    ///
    /// Gateway calls never get the common name. Their certificate may belong to an intermediary, or may not have been
    /// presented as the caller's identity.
    pub(super) fn metadata(&mut self, slot: usize) -> Metadata {
        let call = self.context.calls.get(slot);
        let mut metadata = call.metadata.take();
        if let Some(position) = call.method.and_then(|method| method.timeout_capture) {
            let count = self.context.exchange.config.capture.len();
            let left = call
                .deadline
                .map(|at| at.saturating_duration_since(self.context.now));
            metadata.get_or_insert_with(|| vec![None; count].into())[usize::from(position)] =
                left.map(|left| left.as_millis().to_string().into_bytes());
        }
        if let Some(name) = &self.connection.common_name {
            let exchange = &self.context.exchange;
            if call.json.is_none() && exchange.report_common_names.load(Ordering::Relaxed) {
                let capture = &exchange.config.capture;
                let all = metadata.get_or_insert_with(|| vec![None; capture.len()].into());
                for (value, _) in all
                    .iter_mut()
                    .zip(capture)
                    .filter(|(_, n)| *n == COMMON_NAME)
                {
                    *value = Some(name.clone());
                }
            }
        }
        self.begin_trace(slot, &mut metadata);
        metadata
    }

    /// Writes the next bytes of a call's response body to `sink`.
    pub(super) fn write_body(
        &mut self,
        responder: &mut dyn Responder,
        slot: usize,
        sink: &mut impl BodyBuffer,
    ) -> Body {
        let call = self.context.calls.get(slot);
        if call.json.is_some() {
            return self.write_json_body(responder, slot, sink);
        }
        let n = sink.put(&call.out[call.sent..]);
        self.taken(slot, n);
        let call = self.context.calls.get(slot);
        match call.ending {
            _ if !call.out.is_empty() => Body::More,
            Some(_) => Body::End,
            None if n > 0 => Body::Emptied,
            None => {
                call.parked = true;
                Body::Later
            }
        }
    }

    /// Records that `bytes` bytes of a call's queued output have been passed to the connection.
    pub(super) fn taken(&mut self, slot: usize, bytes: usize) {
        let call = self.context.calls.get(slot);
        call.sent += bytes;
        if call.backlog.is_none() {
            self.answered(bytes as u64);
        }
        let call = self.context.calls.get(slot);
        call.compact();
        note_sent(&mut self.context.inbox, call, bytes);
    }

    fn set_unsent(&mut self, bytes: usize) {
        let call_connections = &self.context.exchange.call_connections;
        call_connections.set_unsent(self.connection.token, self.connection.queued, bytes);
        self.connection.queued = bytes;
    }

    /// Adds `bytes` to the counts of unsent response bytes.
    pub(super) fn add_unsent(&mut self, bytes: u64) {
        self.set_unsent(self.connection.queued + bytes as usize);
        add(&self.context.exchange.answers_queued, bytes);
    }

    /// Subtracts `bytes` from the counts of unsent response bytes, because they were sent or discarded.
    pub(super) fn answered(&mut self, bytes: u64) {
        self.set_unsent(self.connection.queued - bytes as usize);
        sub(&self.context.exchange.answers_queued, bytes);
    }

    /// Frees the slot of a closed request. Reports a cancellation to Python if the call was announced and not finished.
    pub fn forget(&mut self, slot: usize) {
        self.end_trace(slot, status::CANCELLED, "context canceled", &[]);
        self.drop_request(slot);
        let call = self.context.calls.get(slot);
        let place = call.place;
        let unsent = call.unsent_answer();
        self.answered(unsent);
        let call = self.context.calls.get(slot);
        sub(&self.context.exchange.counters.calls, 1);
        if let Some(backlog) = &call.backlog {
            lock(&self.context.exchange.streams).remove(&call.id);
            backlog.forget();
        }
        if call.announced && !call.finished {
            add(&self.context.exchange.counters.calls_cancelled, 1);
            self.context.inbox.push(Event::Cancelled { call: call.id });
        }
        self.context.calls.close(slot);
        self.connection.calls.swap_remove(place);
        if let Some(moved) = self.connection.calls.get(place) {
            self.context.calls.get(*moved as usize).place = place;
        }
    }

    /// Passes the complete messages of a streaming call to Python.
    fn stream_messages(&mut self, ops: &mut SessionOps, slot: usize) {
        let max = self.context.exchange.config.max_message_bytes;
        let mut at = 0;
        let bad = loop {
            let call = self.context.calls.get(slot);
            match grpc::first_message(&call.received[at..], max) {
                FirstMessage::Message(len) => {
                    let end = at + grpc::PREFIX_BYTES + len;
                    if call.trace.awaits_request {
                        let request = &call.received[at + grpc::PREFIX_BYTES..end];
                        call.trace.keep_request(request);
                    }
                    let message = if at == 0 && end == call.received.len() {
                        self.context
                            .inbox
                            .arena
                            .take(&mut call.received, grpc::PREFIX_BYTES)
                    } else {
                        self.context
                            .inbox
                            .arena
                            .put(&call.received[at + grpc::PREFIX_BYTES..end])
                    };
                    self.context.inbox.push(Event::StreamMessage {
                        call: call.id,
                        message,
                    });
                    if call.received.is_empty() {
                        self.connection.admission.received -= end;
                        return;
                    }
                    at = end;
                }
                FirstMessage::Compressed(len) => {
                    let end = at + grpc::PREFIX_BYTES + len;
                    match self.plain(slot, at + grpc::PREFIX_BYTES..end) {
                        Ok(message) => {
                            let trace = &mut self.context.calls.get(slot).trace;
                            if trace.awaits_request {
                                trace.keep_request(&message);
                            }
                            let message = self.context.inbox.arena.put(&message);
                            let call = self.context.calls.get(slot).id;
                            self.context
                                .inbox
                                .push(Event::StreamMessage { call, message });
                        }
                        Err((status, text)) => return self.fail(ops, slot, status, &text),
                    }
                    at = end;
                }
                FirstMessage::Incomplete => break None,
                bad => break Some(bad),
            }
        };
        let received = &mut self.context.calls.get(slot).received;
        received.drain(..at);
        if at > 0 {
            received.shrink_to(2 * KEPT_BUFFER_BYTES);
        }
        self.connection.admission.received -= at;
        if let Some(bad) = bad {
            self.fail_message(ops, slot, bad);
        }
    }

    fn fail_message(&mut self, ops: &mut SessionOps, slot: usize, bad: FirstMessage) {
        let max = self.context.exchange.config.max_message_bytes;
        match bad {
            FirstMessage::TooLarge(len) => {
                let text = grpc::too_large(len, max);
                self.fail(ops, slot, status::RESOURCE_EXHAUSTED, &text);
            }
            FirstMessage::BadFlags(flags) => {
                let text = format!("grpc: a message with unknown flags {flags:#x}");
                self.fail(ops, slot, status::INTERNAL, &text);
            }
            FirstMessage::Incomplete | FirstMessage::Message(_) | FirstMessage::Compressed(_) => {}
        }
    }

    /// Replaces the compressed request message of a unary call with its decompressed form. Fails the call if the
    /// connection's buffered requests would exceed `most` bytes.
    fn decompress(&mut self, ops: &mut SessionOps, slot: usize, most: usize) {
        let len = self.context.calls.get(slot).received.len();
        match self.plain(slot, grpc::PREFIX_BYTES..len) {
            Ok(message) if self.connection.admission.received + message.len() > most => {
                self.fail(
                    ops,
                    slot,
                    status::RESOURCE_EXHAUSTED,
                    TOO_MANY_PARTIAL_REQUESTS,
                );
            }
            Ok(message) => {
                let call = self.context.calls.get(slot);
                call.received.clear();
                call.received
                    .extend_from_slice(&grpc::prefix(message.len()));
                call.received.extend_from_slice(&message);
                self.connection.admission.received += call.received.len();
                self.connection.admission.received -= len;
            }
            Err((status, text)) => self.fail(ops, slot, status, &text),
        }
    }

    /// Decompresses the message in the range `part` of a call's received bytes.
    ///
    /// A small input can expand enormously, and the inbox limit is otherwise checked only between rounds. This method
    /// therefore also applies that limit within a round.
    fn plain(&mut self, slot: usize, part: Range<usize>) -> Result<Vec<u8>, (u32, String)> {
        let config = &self.context.exchange.config;
        if self.context.inbox.bytes > config.max_inbox_bytes {
            let text = "too many compressed messages at once";
            return Err((status::RESOURCE_EXHAUSTED, text.to_owned()));
        }
        let call = self.context.calls.get(slot);
        let compressed = &call.received[part];
        gzip::plain(
            call.encoding.as_deref(),
            compressed,
            config.max_message_bytes,
        )
    }
}

/// How long a client has to answer the first, graceful GOAWAY before the final one is sent anyway.
pub(super) const GOAWAY_NOTICE: Duration = Duration::from_millis(500);

/// Returns whether a reply's headers are valid in both HTTP/1.1 and HTTP/2.
pub fn headers_are_safe(reply: &HttpReply) -> bool {
    http1::is_field_safe(&reply.content_type)
        && reply
            .headers
            .iter()
            .all(|(name, value)| http1::is_token(name.as_bytes()) && http1::is_field_safe(value))
}
