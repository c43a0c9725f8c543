//! The state that Python's threads and the reactor share: two queues and some counters.
//!
//! Both queues are double-buffered batches. The reactor collects arrivals in a private [`Inbox`] and publishes it once
//! per round, and `poll` takes the whole inbox. Python's calls append to an [`Outbox`], and the reactor takes the whole
//! outbox. A lock is held only for a swap or a small copy, and never while creating Python objects or doing network
//! I/O. Message bytes are stored in one arena per batch, so a message needs no allocation. Large messages keep the
//! buffer in which they arrived.
//!
//! Wake-ups are sent only when needed. The I/O thread notifies the condition variable only while a poll is waiting, and
//! Python writes the eventfd only while the I/O thread sleeps. Under load, neither happens.

use super::call_connections::Callers;
use super::listener_scope::Scope;
use super::stream_backlog::StreamGauge;
use crate::transport::clients::call_tracing::{Report, Statuses};
use crate::transport::net::failures::FailureLog;
use crate::transport::net::stream::Listener;
use crate::transport::net::tls::{ClientTls, ServerTls};
use crate::transport::protocol::grpc;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicU8, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Messages of at least this size keep their own buffer instead of being copied to the arena.
const LARGE_MESSAGE_BYTES: usize = 32 << 10;
/// Outgoing messages of at least this size get their own buffer, which avoids a second copy when they are sent.
const FRAMED_MESSAGE_BYTES: usize = 4 << 10;
/// An arena that grew beyond this in a burst is freed after use instead of being kept.
const KEPT_ARENA_BYTES: usize = 4 << 20;

// Values of `Shared::sleeper`: the thread that is blocked waiting for socket events.
const NOBODY: u8 = 0;
const IO_THREAD: u8 = 1;
const POLLER: u8 = 2;

/// Limits and intervals of the transport. `_engine.pyi` documents each of them.
pub struct Config {
    pub max_connections: usize,
    pub reserved_descriptors: u64,
    pub max_concurrent_streams: u32,
    pub max_calls: usize,
    pub max_message_bytes: usize,
    pub max_header_bytes: usize,
    pub max_queued_bytes_per_connection: usize,
    pub max_queued_bytes_of_streams: usize,
    pub max_partial_request_bytes: usize,
    pub max_http_body_bytes: usize,
    pub max_inbox_bytes: usize,
    pub max_inbox_events: usize,
    pub stream_queue_high_bytes: usize,
    pub max_peer_frame_bytes: usize,
    pub max_queued_bytes_per_peer: usize,
    pub keepalive_min_interval: Duration,
    /// Zero disables pings.
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    pub handshake_timeout: Duration,
    pub idle_http1_timeout: Duration,
    pub peer_backoff_min: Duration,
    pub peer_backoff_max: Duration,
    /// Lower-case names of the request headers to pass to Python.
    pub capture: Vec<Vec<u8>>,
    /// A peer frame is deferrable if its first byte is one of these (see [`Deferral`]).
    pub deferrable_frames: Vec<u8>,
}

/// The bytes of one message, stored in its batch's arena or in a separate buffer.
///
/// `Framed` includes the gRPC prefix, so that a large response is sent from the buffer it was first copied to. `Part`
/// is one piece of a message, and the first piece includes the prefix.
pub enum Message {
    Arena { start: usize, len: usize },
    Owned { buf: Vec<u8>, start: usize },
    Framed(Vec<u8>),
    Part(Vec<u8>),
}

impl Message {
    /// Copies the parts of a message for a client to a buffer of its own, after the gRPC prefix.
    pub fn framed(parts: &[&[u8]]) -> Message {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut buf = Vec::with_capacity(grpc::PREFIX_BYTES + len);
        buf.extend_from_slice(&grpc::prefix(len));
        for part in parts {
            buf.extend_from_slice(part);
        }
        Message::Framed(buf)
    }
    pub fn len(&self) -> usize {
        match self {
            Message::Arena { len, .. } => *len,
            Message::Owned { buf, start } => buf.len() - start,
            Message::Framed(buf) => buf.len() - grpc::PREFIX_BYTES,
            Message::Part(buf) => buf.len(),
        }
    }
    pub fn bytes<'a>(&'a self, arena: &'a Arena) -> &'a [u8] {
        match self {
            Message::Arena { start, len } => &arena.0[*start..start + len],
            Message::Owned { buf, start } => &buf[*start..],
            Message::Framed(buf) => &buf[grpc::PREFIX_BYTES..],
            Message::Part(buf) => buf,
        }
    }
    fn shift(&mut self, by: usize) {
        if let Message::Arena { start, .. } = self {
            *start += by;
        }
    }
}

/// The concatenated bytes of a batch's messages.
#[derive(Default)]
pub struct Arena(Vec<u8>);

impl Arena {
    pub fn put(&mut self, bytes: &[u8]) -> Message {
        if bytes.len() >= LARGE_MESSAGE_BYTES {
            let buf = bytes.to_vec();
            return Message::Owned { buf, start: 0 };
        }
        let start = self.0.len();
        self.0.extend_from_slice(bytes);
        Message::Arena {
            start,
            len: bytes.len(),
        }
    }
    /// Stores a message that will be sent to a client. A large message gets its own buffer, with the gRPC prefix.
    pub fn put_framed(&mut self, bytes: &[u8]) -> Message {
        if bytes.len() < FRAMED_MESSAGE_BYTES {
            return self.put(bytes);
        }
        Message::framed(&[bytes])
    }
    /// Stores `buf[start..]` as a message, and leaves `buf` empty. A large message takes over the buffer instead of
    /// being copied.
    pub fn take(&mut self, buf: &mut Vec<u8>, start: usize) -> Message {
        if buf.len() - start >= LARGE_MESSAGE_BYTES {
            let buf = std::mem::take(buf);
            return Message::Owned { buf, start };
        }
        let message = self.put(&buf[start..]);
        buf.clear();
        message
    }
    fn clear(&mut self) {
        self.0.clear();
        if self.0.capacity() > KEPT_ARENA_BYTES {
            self.0 = Vec::new();
        }
    }
}

/// The pseudo-header name in `Config::capture` for the common name of the client's certificate. No real header has this
/// name.
pub const COMMON_NAME: &[u8] = b":common-name";

/// The prefix of the pseudo-header names in `Config::capture` for the milliseconds that remain until a call's deadline.
/// The path of a method follows it, so that calls to other methods pay nothing.
pub const TIMEOUT_PREFIX: &[u8] = b":timeout";

/// Captured request headers in the order of `Config::capture`; None when there are none.
pub type Metadata = Option<Box<[Option<Vec<u8>>]>>;

/// The complete unary calls of one method.
pub struct UnaryGroup {
    pub method: u32,
    pub calls: Vec<u64>,
    pub messages: Vec<Message>,
    pub metadata: Vec<Metadata>,
    pub any_metadata: bool,
}

pub enum Event {
    StreamOpen {
        call: u64,
        method: u32,
        metadata: Metadata,
    },
    StreamMessage {
        call: u64,
        message: Message,
    },
    StreamHalfClose {
        call: u64,
    },
    StreamDrained {
        call: u64,
    },
    Cancelled {
        call: u64,
    },
    CallEnded(Box<Report>),
    Http {
        call: u64,
        request: Box<HttpRequest>,
    },
    PeerUp {
        link: u64,
        hello_reply: Vec<u8>,
    },
    PeerRejected {
        link: u64,
        reason: Vec<u8>,
    },
    PeerDown {
        link: u64,
    },
    PeerDialFailed {
        link: u64,
    },
    PeerInbound {
        link: u64,
        hello: Vec<u8>,
        remote: SocketAddr,
    },
    PeerInboundClosed {
        link: u64,
    },
}

/// A plain HTTP request, received over any HTTP version.
#[derive(Default)]
pub struct HttpRequest {
    pub method: String,
    pub path: String,
    pub body: Vec<u8>,
    pub metadata: Metadata,
    /// The client's timeout, if it specified one.
    pub timeout: Option<Duration>,
    /// The client uses HTTP/1.1 or later, so the response may be chunked.
    pub takes_chunks: bool,
}

/// The calls, events and peer frames that have arrived and wait for a poll.
#[derive(Default)]
pub struct Inbox {
    pub arena: Arena,
    /// Indexed by method id; groups without calls are kept for their buffers.
    pub unary: Vec<UnaryGroup>,
    pub events: Vec<Event>,
    pub peer: Vec<(u64, Vec<Message>)>,
    /// Total size and number of the items in this inbox, for enforcing the limits.
    pub bytes: usize,
    pub count: usize,
    /// Number of items that are deferrable peer frames.
    pub deferrable: usize,
}

impl Inbox {
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn push_unary(&mut self, method: u32, call: u64, message: Message, metadata: Metadata) {
        self.bytes += message.len();
        self.count += 1;
        let group = self.group(method);
        group.any_metadata |= metadata.is_some();
        group.calls.push(call);
        group.messages.push(message);
        group.metadata.push(metadata);
    }

    pub fn push(&mut self, event: Event) {
        self.count += 1;
        self.bytes += match &event {
            Event::StreamMessage { message, .. } => message.len(),
            Event::Http { request, .. } => request.body.len() + request.path.len(),
            _ => 0,
        };
        self.events.push(event);
    }

    pub fn push_peer(&mut self, link: u64, frame: Message, deferrable: bool) {
        self.bytes += frame.len();
        self.count += 1;
        self.deferrable += usize::from(deferrable);
        match self.peer.iter_mut().rfind(|(id, _)| *id == link) {
            Some((_, frames)) => frames.push(frame),
            None => self.peer.push((link, vec![frame])),
        }
    }

    fn group(&mut self, method: u32) -> &mut UnaryGroup {
        while self.unary.len() <= method as usize {
            self.unary.push(UnaryGroup {
                method: self.unary.len() as u32,
                calls: Vec::new(),
                messages: Vec::new(),
                metadata: Vec::new(),
                any_metadata: false,
            });
        }
        &mut self.unary[method as usize]
    }

    /// Moves all of `other` to the end of self.
    fn append(&mut self, other: &mut Inbox) {
        let base = self.arena.0.len();
        self.arena.0.extend_from_slice(&other.arena.0);
        for from in other.unary.iter_mut().filter(|g| !g.calls.is_empty()) {
            let to = self.group(from.method);
            to.any_metadata |= from.any_metadata;
            to.calls.append(&mut from.calls);
            to.metadata.append(&mut from.metadata);
            from.messages.iter_mut().for_each(|m| m.shift(base));
            to.messages.append(&mut from.messages);
        }
        self.events.extend(other.events.drain(..).map(|mut event| {
            if let Event::StreamMessage { message, .. } = &mut event {
                message.shift(base);
            }
            event
        }));
        for (link, mut frames) in other.peer.drain(..) {
            frames.iter_mut().for_each(|m| m.shift(base));
            match self.peer.iter_mut().find(|(id, _)| *id == link) {
                Some((_, to)) => to.append(&mut frames),
                None => self.peer.push((link, frames)),
            }
        }
        self.bytes += other.bytes;
        self.count += other.count;
        self.deferrable += other.deferrable;
        other.clear();
    }

    pub fn clear(&mut self) {
        self.arena.clear();
        for group in &mut self.unary {
            group.calls.clear();
            group.messages.clear();
            group.metadata.clear();
            group.any_metadata = false;
        }
        self.events.clear();
        self.peer.clear();
        self.bytes = 0;
        self.count = 0;
        self.deferrable = 0;
    }
}

/// A request from Python to the reactor.
pub enum Command {
    Reply {
        call: u64,
        message: Message,
    },
    Finish {
        call: u64,
        code: u32,
        text: String,
    },
    StreamSend {
        call: u64,
        message: Message,
    },
    /// Switches a unary call to a response whose single message is sent in parts.
    ReplyInParts {
        call: u64,
        gauge: Arc<StreamGauge>,
    },
    HttpReply {
        call: u64,
        reply: Box<HttpReply>,
    },
    PeerConnect {
        link: u64,
        target: Arc<PeerTarget>,
        gauge: Arc<LinkGauge>,
    },
    PeerResolved {
        link: u64,
        attempt: u64,
        addresses: std::io::Result<Vec<SocketAddr>>,
    },
    PeerSourceChecked {
        link: u64,
        hello: Vec<u8>,
        verdict: crate::transport::net::tls::source::Verdict,
    },
    PeerDisconnect {
        link: u64,
    },
    PeerDecide {
        link: u64,
        accept: bool,
        text: Vec<u8>,
    },
    PeerSend {
        link: u64,
        epoch: u64,
        frame: Message,
    },
    Listen {
        socket: Listener,
        kind: ListenKind,
    },
    /// Gracefully closes the connection of a call.
    DrainCaller {
        call: u64,
    },
    /// Gracefully closes the established HTTP/2 connections of all clients.
    DrainClients,
    Shutdown {
        grace: Duration,
    },
}

pub struct HttpReply {
    pub status: u16,
    pub content_type: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// The destination of an outbound link, and the hello that it sends first.
pub struct PeerTarget {
    pub host: String,
    pub port: u16,
    pub hello: Vec<u8>,
    pub tls: Option<ClientTls>,
}

#[derive(Clone)]
pub enum ListenKind {
    Client(Scope, Option<ServerTls>),
    Peer(Option<ServerTls>),
}

#[derive(Default)]
pub struct Outbox {
    pub arena: Arena,
    pub commands: Vec<Command>,
}

impl Outbox {
    pub fn clear(&mut self) {
        self.arena.clear();
        self.commands.clear();
    }
}

/// A link's state as Python sees it, including its queued bytes with their framing. The epoch counts connections, so
/// that frames for an earlier connection are not sent on the next one.
#[derive(Default)]
pub struct LinkGauge {
    pub state: Mutex<LinkState>,
    /// Why the last connection attempt of an outbound link failed. Empty if its hello got a reply, and `None` until the
    /// first attempt has ended.
    pub dial_error: Mutex<Option<String>>,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
}

#[derive(Default, Clone, Copy)]
pub struct LinkState {
    pub up: bool,
    pub epoch: u64,
    pub queued: usize,
}

macro_rules! counters {
    ($($name:ident),* $(,)?) => {
        /// The atomic counters that `Engine.stats` reports.
        #[derive(Default)]
        pub struct Counters { $(pub $name: AtomicU64),* }
        impl Counters {
            pub fn each(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Ordering::Relaxed))),*]
            }
        }
    };
}

counters!(
    connections,
    connections_accepted,
    connections_rejected,
    connection_errors,
    peer_connections,
    calls,
    calls_started,
    unary_calls,
    stream_calls,
    http_calls,
    calls_rejected,
    calls_cancelled,
    deadline_exceeded,
    slow_calls,
    too_many_pings,
    keepalive_timeouts,
    partial_request_bytes,
    partial_requests_cancelled,
    handshakes_deferred,
    client_bytes_in,
    client_bytes_out,
    http2_bytes_in,
    http2_bytes_out,
    peer_bytes_in,
    peer_bytes_out,
    peer_frames_in,
    peer_frames_out,
    peer_frames_dropped,
    peer_connects,
    poll_batches,
    rounds_threaded,
    rounds_inline,
    inbox_full,
);

/// Adds `n` to a counter, with relaxed ordering.
pub fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}

pub fn sub(counter: &AtomicU64, n: u64) {
    counter.fetch_sub(n, Ordering::Relaxed);
}

/// A poll's policy for deferrable peer frames.
///
/// Such frames alone end the poll only when more than `frames` have arrived, or when the first has waited for the
/// timeout `max_delay`. A caller that needs a known number of frames before it can act saves event-loop iterations this
/// way.
#[derive(Clone, Copy, Default)]
pub struct Deferral {
    pub frames: usize,
    pub max_delay: Duration,
}

#[derive(Default)]
struct InboxState {
    inbox: Inbox,
    waiting: bool,
    woken: bool,
    deferral: Deferral,
    /// Arrival time of the oldest deferrable frame in the inbox. `None` if there is no such frame.
    deferred_since: Option<Instant>,
}

impl InboxState {
    /// Returns whether a poll should return now.
    fn ready(&self) -> bool {
        let Inbox {
            count, deferrable, ..
        } = self.inbox;
        self.woken
            || count > deferrable
            || deferrable > self.deferral.frames
            || self.deferred_for() == Duration::ZERO
    }

    /// Returns how much longer the deferrable frames may wait, or `Duration::MAX` if there are none.
    fn deferred_for(&self) -> Duration {
        match self.deferred_since {
            None => Duration::MAX,
            Some(since) => self.deferral.max_delay.saturating_sub(since.elapsed()),
        }
    }
}

/// The state of the I/O thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Running,
    Stopped,
    Failed,
}

pub struct Shared {
    pub config: Config,
    pub counters: Counters,
    pub callers: Callers,
    pub statuses: Statuses,
    pub streams: Mutex<HashMap<u64, Arc<StreamGauge>>>,
    /// Bytes queued on all streaming calls.
    pub streams_queued: Arc<AtomicI64>,
    /// Unsent bytes of the responses to unary calls.
    pub answers_queued: AtomicU64,
    pub links: Mutex<HashMap<u64, Arc<LinkGauge>>>,
    pub failures: FailureLog,
    /// Whether the common names of client certificates are passed to Python.
    pub report_common_names: AtomicBool,
    /// One bit for each entry of `Config::capture` that is currently not captured from HTTP/2 requests.
    pub paused_metadata: AtomicU64,
    inbox: Mutex<InboxState>,
    arrived: Condvar,
    outbox: Mutex<Outbox>,
    waker: mio::Waker,
    /// The thread that is blocked waiting for socket events: `NOBODY`, `IO_THREAD` or `POLLER`.
    sleeper: AtomicU8,
    inbox_full: AtomicBool,
    /// Whether the polling thread runs the reactor's rounds.
    inline: AtomicBool,
    /// The time at which the polling thread last left `poll`, in microseconds since `began`. 0 while it is in `poll`.
    left_us: AtomicU64,
    began: Instant,
    health: Mutex<Health>,
    /// The reactor has stopped, so new commands are discarded.
    closed: AtomicBool,
}

/// Locks `mutex` and ignores poisoning. A poisoned lock means that a thread panicked, but the protected data are plain
/// queues that remain usable.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}

impl Shared {
    pub fn new(config: Config, waker: mio::Waker) -> Self {
        Shared {
            config,
            counters: Counters::default(),
            callers: Callers::default(),
            statuses: Statuses::default(),
            streams: Mutex::default(),
            streams_queued: Arc::default(),
            answers_queued: AtomicU64::new(0),
            links: Mutex::default(),
            failures: FailureLog::default(),
            report_common_names: AtomicBool::new(false),
            paused_metadata: AtomicU64::new(0),
            inbox: Mutex::default(),
            arrived: Condvar::new(),
            outbox: Mutex::default(),
            waker,
            sleeper: AtomicU8::new(NOBODY),
            inbox_full: AtomicBool::new(false),
            inline: AtomicBool::new(false),
            left_us: AtomicU64::new(0),
            began: Instant::now(),
            health: Mutex::new(Health::Running),
            closed: AtomicBool::new(false),
        }
    }

    pub fn is_paused(&self, capture_index: usize) -> bool {
        let paused = self.paused_metadata.load(Ordering::Relaxed);
        paused.checked_shr(capture_index as u32).unwrap_or(0) & 1 == 1
    }

    // Methods for Python's threads.

    /// Waits for an arrival, a wake-up or the timeout. Then swaps the shared inbox with `empty`.
    pub fn take_inbox(&self, empty: &mut Inbox, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let mut state = lock(&self.inbox);
        while !self.inline() && !state.ready() {
            let left = deadline
                .saturating_duration_since(Instant::now())
                .min(state.deferred_for());
            if left.is_zero() {
                break;
            }
            state.waiting = true;
            state = match self.arrived.wait_timeout(state, left) {
                Ok((state, _)) => state,
                Err(poisoned) => poisoned.into_inner().0,
            };
            state.waiting = false;
        }
        state.woken = false;
        state.deferred_since = None;
        std::mem::swap(&mut state.inbox, empty);
        let was_full = self.inbox_full.swap(false, Ordering::SeqCst);
        drop(state);
        if was_full {
            let _ = self.waker.wake();
        }
    }

    /// Makes the current poll, or else the next one, return immediately.
    pub fn wake_python(&self) {
        let mut state = lock(&self.inbox);
        state.woken = true;
        drop(state);
        self.arrived.notify_all();
        if self.sleeper.load(Ordering::SeqCst) == POLLER {
            self.wake_sleeper();
        }
    }

    /// Counts `bytes` that are about to be queued on the stream `call`. Returns the queue size for `stream_send` to
    /// report, or -1 if the stream no longer exists.
    pub fn count_queued(&self, call: u64, bytes: usize) -> i64 {
        let streams = lock(&self.streams);
        let gauge = streams.get(&call);
        gauge.map_or(-1, |gauge| gauge.add(bytes, &self.config))
    }

    /// Submits commands to the reactor. `fill` runs under the outbox lock and must only copy data.
    pub fn submit(&self, fill: impl FnOnce(&mut Outbox)) {
        if self.closed.load(Ordering::SeqCst) {
            return;
        }
        fill(&mut lock(&self.outbox));
        self.wake_sleeper();
    }

    /// Wakes the thread that is blocked waiting for socket events, if there is one.
    fn wake_sleeper(&self) {
        if self.sleeper.swap(NOBODY, Ordering::SeqCst) != NOBODY {
            let _ = self.waker.wake();
        }
    }

    /// Makes the reactor's current or next wait for socket events return immediately.
    pub fn wake_io(&self) {
        let _ = self.waker.wake();
    }

    pub fn health(&self) -> Health {
        *lock(&self.health)
    }

    // State that decides which thread runs the rounds (see `driver`).

    pub fn inline(&self) -> bool {
        self.inline.load(Ordering::SeqCst)
    }

    pub fn set_inline(&self, inline: bool) {
        self.inline.store(inline, Ordering::SeqCst);
    }

    /// Records that the polling thread has entered `poll`.
    pub fn enter_poll(&self) {
        self.left_us.store(0, Ordering::SeqCst);
    }

    /// Records that the polling thread is leaving `poll`.
    pub fn leaves(&self) {
        let us = self.began.elapsed().as_micros() as u64;
        self.left_us.store(us.max(1), Ordering::SeqCst);
    }

    /// Returns how long the polling thread has been outside `poll`, or zero while it is inside.
    pub fn time_since_poll(&self) -> Duration {
        match self.left_us.load(Ordering::SeqCst) {
            0 => Duration::ZERO,
            left => self
                .began
                .elapsed()
                .saturating_sub(Duration::from_micros(left)),
        }
    }

    /// Sets the policy for deferrable frames for the poll that is starting.
    pub fn defer(&self, deferral: Deferral) {
        lock(&self.inbox).deferral = deferral;
    }

    /// Returns whether a poll should return now.
    pub fn has_arrived(&self) -> bool {
        lock(&self.inbox).ready()
    }

    /// Returns how much longer the deferrable frames may wait, or `Duration::MAX` if there are none.
    pub fn deferred_for(&self) -> Duration {
        lock(&self.inbox).deferred_for()
    }

    // Methods for the reactor.

    /// Moves the contents of `local` to the shared inbox, and wakes a waiting poll if necessary.
    pub fn publish(&self, local: &mut Inbox) {
        let mut state = lock(&self.inbox);
        if state.inbox.is_empty() {
            std::mem::swap(&mut state.inbox, local);
            local.clear();
        } else {
            state.inbox.append(local);
        }
        let full = state.inbox.bytes > self.config.max_inbox_bytes
            || state.inbox.count > self.config.max_inbox_events;
        // The first deferrable frame shortens the timeout of a waiting poll, which must be woken to recompute it.
        let began_to_defer = state.inbox.deferrable > 0 && state.deferred_since.is_none();
        if began_to_defer {
            state.deferred_since = Some(Instant::now());
        }
        if full {
            // Stop deferring, because the inbox has no space left.
            state.deferral = Deferral::default();
            // Set this under the lock, so that the next thread to empty the inbox sees it.
            self.inbox_full.store(true, Ordering::SeqCst);
            add(&self.counters.inbox_full, 1);
        }
        let awaited = state.waiting && (state.ready() || began_to_defer);
        drop(state);
        if awaited {
            self.arrived.notify_all();
        }
    }

    /// Returns whether reading must pause until Python has emptied the inbox. The waker signals when it has.
    pub fn inbox_is_full(&self) -> bool {
        self.inbox_full.load(Ordering::SeqCst)
    }

    /// Returns whether the outbox holds commands that have not been executed.
    pub fn has_commands(&self) -> bool {
        !lock(&self.outbox).commands.is_empty()
    }

    pub fn take_outbox(&self, empty: &mut Outbox) {
        std::mem::swap(&mut *lock(&self.outbox), empty);
    }

    /// Records that the calling thread is about to block waiting for socket events. `poller` is true for the polling
    /// thread. Returns false if there is pending work, in which case the thread must not block.
    pub fn about_to_sleep(&self, poller: bool) -> bool {
        let who = if poller { POLLER } else { IO_THREAD };
        self.sleeper.store(who, Ordering::SeqCst);
        lock(&self.outbox).commands.is_empty() && !(poller && self.has_arrived())
    }

    pub fn awake(&self) {
        self.sleeper.store(NOBODY, Ordering::SeqCst);
    }

    /// Records the reactor's final state, discards pending commands and wakes Python. Only the first recorded state is
    /// kept.
    pub fn set_health(&self, health: Health) {
        let mut state = lock(&self.health);
        if *state == Health::Running {
            *state = health;
        }
        drop(state);
        self.closed.store(true, Ordering::SeqCst);
        lock(&self.outbox).clear();
        self.wake_python();
    }
}
