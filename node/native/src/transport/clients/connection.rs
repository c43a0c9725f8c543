//! One client connection: optional TLS, then HTTP/2 or HTTP/1.1, detected by ALPN or from the first bytes.
//!
//! All methods run within a reactor round and never block. An `Err` or `Disposition::Close` means only that the connection
//! must be closed and its open calls reported as cancelled.

use super::context::{CallHandler, ConnectionState, LoopContext};
use super::gateway;
use super::progress::Progress;
use super::requests::GOAWAY_NOTICE;
use crate::transport::net::socket::{ReadOutcome, Socket};
use crate::transport::net::timers::Timer;
use crate::transport::protocol::grpc::status;
use crate::transport::protocol::h2::{Body, Session, Template, code};
use crate::transport::protocol::http::{HttpReply, HttpRequest};
use crate::transport::protocol::http1::{self, Limits, Parsed, RequestParser};
use crate::transport::protocol::responder::{self, Responder};
use crate::transport::queues::counters::add;
use crate::transport::queues::listener_scope::Scope;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum bytes read from one connection before other connections are served.
const READ_BUDGET_BYTES: usize = 256 << 10;
/// Maximum bytes written to one connection before other connections are served. Without it, a client that reads a large
/// response quickly would delay the peers' messages until the whole response is sent.
const WRITE_BUDGET_BYTES: usize = 256 << 10;
/// A handshake step takes about a millisecond. Without a limit, a thousand reconnecting clients would delay the peers'
/// heartbeats for as long as an election timeout.
const MAX_HANDSHAKE_STEPS_PER_ROUND: usize = 16;
/// Frames are pulled from nghttp2 only until this many bytes are pending on the socket. The rest stays in the calls'
/// queues.
const WRITE_AHEAD_BYTES: usize = 128 << 10;
/// Reading from a client pauses while more than this many frames (short responses, resets, acknowledgements) wait to be
/// sent to it.
const MAX_WAITING_FRAMES: usize = 4096;

/// Maximum number of pipelined HTTP/1.1 requests that are answered before other connections are served.
const REQUESTS_AT_A_TIME: usize = 16;

/// Capacity to which the request buffer of an open connection shrinks.
const KEPT_BUFFER_BYTES: usize = 16 << 10;

/// How long a half-closed connection waits for the client to close its side.
const LINGER: Duration = Duration::from_secs(1);

/// The reactor's next step for a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Disposition {
    Keep,
    /// More work remains. Serve the connection again after the others.
    Again,
    Close,
}

enum Protocol {
    /// Too few bytes have arrived to detect the protocol.
    Sniffing(Vec<u8>),
    Http2(Box<Session>),
    Http1(Http1),
}

#[derive(Default)]
struct Http1 {
    buf: Vec<u8>,
    /// Number of bytes at the start of `buf` that belong to requests already parsed.
    done: usize,
    reading: RequestParser,
    progress: Progress,
    /// Slot of the request that is being answered.
    call: Option<usize>,
    answer: responder::Http1Response,
    piece: responder::BodyPiece,
    /// "100 Continue" was sent for the request in `buf`.
    continued: bool,
}

impl Http1 {
    /// Consumes a parsed request of `bytes` bytes. The remaining data is moved only when it is shorter than the
    /// consumed prefix, because the buffer may hold very many pipelined requests.
    fn take(&mut self, bytes: usize) {
        self.done += bytes;
        if self.done > self.buf.len() / 2 {
            self.buf.drain(..self.done);
            self.buf.shrink_to(KEPT_BUFFER_BYTES);
            self.done = 0;
        }
    }
}

pub struct Client {
    pub serial: u64,
    pub state: ConnectionState,
    /// A flush has used up the write budget. No writable event will follow, so the reactor must flush again.
    pub flush_due: bool,
    /// The bytes of this connection that the total of partial requests includes.
    pub counted_bytes: usize,
    /// The bytes of this connection that the total memory of connections includes.
    pub idle_bytes: u64,
    socket: Socket,
    protocol: Protocol,
    template: Arc<Template>,
    /// The time at which the connection is closed unless it makes progress.
    deadline: Option<Instant>,
    /// Reading was paused because the client has too many unread responses.
    read_paused: bool,
    /// All output is written. The connection waits for the client to close its side, so that a TCP reset cannot discard
    /// sent data.
    lingering: bool,
    /// When the client last sent anything.
    last_read_at: Instant,
    /// When a keep-alive ping was sent, if the client has been silent since.
    pinged_at: Option<Instant>,
}

impl Client {
    pub fn new(
        token: usize,
        serial: u64,
        socket: Socket,
        scope: Scope,
        template: Arc<Template>,
        context: &mut LoopContext,
    ) -> Self {
        let mut client = Client {
            serial,
            state: ConnectionState::new(token, scope),
            flush_due: false,
            counted_bytes: 0,
            idle_bytes: 0,
            socket,
            protocol: Protocol::Sniffing(Vec::new()),
            template,
            deadline: None,
            read_paused: false,
            lingering: false,
            last_read_at: context.now,
            pinged_at: None,
        };
        client.set_deadline(context, Some(context.exchange.config.handshake_timeout));
        client
    }

    pub fn source(&mut self) -> &mut dyn mio::event::Source {
        self.socket.stream.source()
    }

    pub fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    fn set_deadline(&mut self, context: &mut LoopContext, after: Option<Duration>) {
        self.deadline = after.and_then(|after| context.now.checked_add(after));
        if let Some(at) = self.deadline {
            let (token, serial) = (self.state.token, self.serial);
            context.timers.set(at, Timer::Connection { token, serial });
        }
    }

    /// Handles an expired timer of this connection: sends the final GOAWAY of a drain, or closes the connection after
    /// its deadline.
    pub fn timer(&mut self, context: &mut LoopContext) -> Disposition {
        if self.state.draining
            && !self.state.drained
            && !self.lingering
            && let Protocol::Http2(session) = &mut self.protocol
        {
            self.state.drained = true;
            session.ops().goaway(code::NO_ERROR, b"");
            return self.flush(context);
        }
        match self.deadline {
            Some(at) if at <= context.now => Disposition::Close,
            _ => Disposition::Keep,
        }
    }

    /// Pings a silent HTTP/2 client, and closes the connection if the client does not respond in time.
    pub fn keep_alive(&mut self, context: &mut LoopContext) -> Disposition {
        let Protocol::Http2(session) = &mut self.protocol else {
            return Disposition::Keep;
        };
        let config = &context.exchange.config;
        // While the inbox is full, the response may be waiting unread in the socket.
        let is_unread = self.socket.readable && !self.read_paused;
        let is_notice_pending = self.state.draining && !self.state.drained;
        match self.pinged_at {
            _ if is_unread || is_notice_pending || self.lingering => Disposition::Keep,
            Some(at) if context.now.duration_since(at) >= config.keepalive_timeout => {
                add(&context.exchange.counters.keepalive_timeouts, 1);
                Disposition::Close
            }
            None if context.now.duration_since(self.last_read_at) >= config.keepalive_interval => {
                self.pinged_at = Some(context.now);
                session.ops().ping();
                self.flush(context)
            }
            _ => Disposition::Keep,
        }
    }

    /// Returns the memory and the progress of the HTTP/1.1 input that has not become a call yet.
    pub fn unparsed(&self) -> (usize, Progress) {
        match &self.protocol {
            Protocol::Http1(http1) => (
                http1.buf.len() + http1.reading.copied_bytes(),
                http1.progress,
            ),
            _ => (0, Progress::default()),
        }
    }

    pub fn hung_up(&mut self) {
        self.socket.hung_up = true;
    }

    /// Records a readable event. The event is edge-triggered, so it must be recorded even while reading is paused.
    pub fn readable(&mut self) {
        self.socket.readable = true;
    }

    /// Reads the available data, up to the read budget, and writes any resulting output.
    pub fn read(&mut self, context: &mut LoopContext, scratch: &mut [u8]) -> Disposition {
        if self.socket.is_handshaking() {
            if context.handshake_steps == MAX_HANDSHAKE_STEPS_PER_ROUND {
                add(&context.exchange.counters.handshakes_deferred, 1);
                return Disposition::Again;
            }
            context.handshake_steps += 1;
        }
        let mut budget = READ_BUDGET_BYTES;
        let mut end = false;
        while budget > 0 && (self.lingering || !self.state.closing) {
            if self.has_response_backlog(context) {
                self.read_paused = true;
                // A client that has hung up never reads its response, and its EOF is behind the unread data.
                end = self.socket.hung_up && matches!(self.protocol, Protocol::Http1(_));
                break;
            }
            match self.socket.read(scratch) {
                Ok(ReadOutcome::Bytes(n)) if self.lingering => budget = budget.saturating_sub(n),
                Ok(ReadOutcome::Bytes(n)) => {
                    (self.last_read_at, self.pinged_at) = (context.now, None);
                    add(&context.exchange.counters.client_bytes_in, n as u64);
                    budget = budget.saturating_sub(n);
                    if !self.feed(context, &scratch[..n]) {
                        self.state.closing = true;
                    }
                    if std::mem::take(&mut self.state.admission.is_asked) {
                        budget = 0;
                    }
                    if matches!(self.protocol, Protocol::Http2(_)) {
                        add(&context.exchange.counters.http2_bytes_in, n as u64);
                    }
                }
                Ok(ReadOutcome::Nothing) => break,
                Ok(ReadOutcome::End) => {
                    end = true;
                    break;
                }
                Err(_) => {
                    let _ = self.socket.flush(); // a TLS alert may report the cause
                    return Disposition::Close;
                }
            }
        }
        match self.flush(context) {
            Disposition::Keep if end => Disposition::Close,
            Disposition::Keep if budget == 0 => Disposition::Again,
            disposition => disposition,
        }
    }

    /// Returns whether the client must read its responses before more of its requests are read.
    ///
    /// HTTP/2 response bodies are bounded elsewhere and must not count here. Some of them wait for a WINDOW_UPDATE
    /// frame from the client, which has to be read.
    fn has_response_backlog(&self, context: &LoopContext) -> bool {
        match &self.protocol {
            Protocol::Sniffing(_) => false,
            Protocol::Http2(session) => {
                self.socket.pending() > 0 && session.waiting_frames() > MAX_WAITING_FRAMES
            }
            Protocol::Http1(http1) => {
                let config = &context.exchange.config;
                let whole_request = config.max_header_bytes + config.max_http_body_bytes;
                http1.call.is_some() && http1.buf.len() - http1.done > whole_request
            }
        }
    }

    /// Processes bytes from the client. Returns false if the connection must be closed once its pending output is
    /// written.
    fn feed(&mut self, context: &mut LoopContext, bytes: &[u8]) -> bool {
        match &mut self.protocol {
            Protocol::Sniffing(seen) => {
                seen.extend_from_slice(bytes);
                let seen = std::mem::take(seen);
                self.decide(context, seen)
            }
            Protocol::Http2(session) => {
                let mut server = CallHandler {
                    context,
                    connection: &mut self.state,
                };
                let received = session.receive(bytes, &mut server);
                if let Err(error) = &received {
                    add(&context.exchange.counters.connection_errors, 1);
                    self.socket.report(format!("http2: {error}"));
                }
                received.is_ok()
            }
            Protocol::Http1(http1) => {
                http1
                    .progress
                    .advance(context.now, http1.buf.len(), bytes.len());
                http1.buf.extend_from_slice(bytes);
                self.next_request(context)
            }
        }
    }

    fn decide(&mut self, context: &mut LoopContext, seen: Vec<u8>) -> bool {
        let common = seen.len().min(PREFACE.len());
        let is_http2 = !self.state.scope.is_monitoring()
            && (self.socket.alpn_is_h2() || seen[..common] == PREFACE[..common]);
        if is_http2 && common < PREFACE.len() && !self.socket.alpn_is_h2() {
            self.protocol = Protocol::Sniffing(seen);
            return true;
        }
        self.state.is_authenticated = self.socket.is_authenticated();
        if is_http2 {
            self.set_deadline(context, None);
            self.state.common_name = self.socket.common_name();
            self.protocol = Protocol::Http2(Box::new(Session::server(&self.template)));
        } else {
            self.set_deadline(context, Some(context.exchange.config.handshake_timeout));
            self.protocol = Protocol::Http1(Http1::default());
        }
        self.feed(context, &seen)
    }

    /// Parses the next HTTP/1.1 request from the buffer, unless one is in progress. Returns false if the connection
    /// must be closed.
    fn next_request(&mut self, context: &mut LoopContext) -> bool {
        let exchange = context.exchange.clone();
        let config = &exchange.config;
        let Protocol::Http1(http1) = &mut self.protocol else {
            return true;
        };
        if http1.call.is_some() {
            return true;
        }
        if http1.buf.is_empty() {
            self.set_deadline(context, Some(config.idle_http1_timeout));
            return true;
        }
        let mut request = Box::<HttpRequest>::default();
        let limits = Limits {
            max_header_bytes: config.max_header_bytes,
            max_body_bytes: config.max_http_body_bytes,
            capture: &config.capture,
        };
        let buf = &http1.buf[http1.done..];
        match http1.reading.advance(buf, &limits, &mut request) {
            Parsed::Incomplete => {}
            Parsed::WantsContinue if !http1.continued => {
                http1.continued = true;
                self.socket.send(b"HTTP/1.1 100 Continue\r\n\r\n");
            }
            Parsed::WantsContinue => {}
            Parsed::Bad(status) => {
                add(&exchange.counters.calls_rejected, 1);
                let server = CallHandler {
                    context,
                    connection: &mut self.state,
                };
                let is_json = server.gateway(http1::target(buf)).is_some();
                self.socket
                    .report(format!("http: {status} {}", http1::reason(status)));
                let reply = refusal(status, is_json);
                self.socket.send(&http1::response(&reply, false, false));
                return false;
            }
            Parsed::Request {
                consumed,
                keep_alive,
            } => {
                http1.take(consumed);
                http1.answer.expect(keep_alive, request.takes_chunks);
                http1.continued = false;
                let mut server = CallHandler {
                    context,
                    connection: &mut self.state,
                };
                let Some(slot) = server.open(0) else {
                    let reply = refusal(503, server.gateway(&request.path).is_some());
                    self.socket.send(&http1::response(&reply, false, false));
                    return false;
                };
                http1.call = Some(slot);
                add(&exchange.counters.http_calls, 1);
                server.requested(&mut http1.answer, slot, request);
                self.deadline = None;
                return true;
            }
        }
        // The timeout for receiving a request starts with its first byte.
        if self
            .deadline
            .is_none_or(|at| at > context.now + config.handshake_timeout)
        {
            self.set_deadline(context, Some(config.handshake_timeout));
        }
        true
    }

    /// Runs an operation on a call of this connection. The caller must flush the connection afterwards.
    pub fn with_call(
        &mut self,
        context: &mut LoopContext,
        run: impl FnOnce(&mut CallHandler<'_>, &mut dyn Responder),
    ) {
        let is_draining = self.state.draining;
        let mut server = CallHandler {
            context,
            connection: &mut self.state,
        };
        match &mut self.protocol {
            Protocol::Http2(session) => run(&mut server, session.ops()),
            Protocol::Http1(http1) => {
                http1.answer.keep_alive &= !is_draining;
                run(&mut server, &mut http1.answer);
            }
            Protocol::Sniffing(_) => {}
        }
    }

    /// Queues as much of the current HTTP/1.1 response as the socket can take, then continues with the next request.
    ///
    /// Completes at most `requests` requests, and decrements that budget. Returns false if more output is ready to be
    /// queued.
    fn answer(&mut self, context: &mut LoopContext, requests: &mut usize) -> bool {
        loop {
            let Protocol::Http1(http1) = &mut self.protocol else {
                return true;
            };
            let (Some(slot), true) = (http1.call, http1.answer.has_begun) else {
                return true;
            };
            if self.socket.pending() >= WRITE_AHEAD_BYTES || *requests == 0 {
                return false;
            }
            let mut server = CallHandler {
                context,
                connection: &mut self.state,
            };
            let given = match http1.answer.has_body {
                true => server.write_body(&mut http1.answer, slot, &mut http1.piece),
                false => Body::End,
            };
            let ends = matches!(given, Body::End);
            http1.answer.send(&mut http1.piece, ends);
            self.socket.send(&http1.answer.text);
            http1.answer.text.clear();
            if http1.answer.is_broken {
                self.state.closing = true;
                return true;
            }
            match given {
                Body::More | Body::Emptied => continue,
                Body::Later => return true,
                Body::End | Body::Trailers => {}
            }
            *requests -= 1;
            http1.call = None;
            let keep_alive = http1.answer.keep_alive;
            server.forget(slot);
            if !keep_alive || !self.next_request(context) {
                self.state.closing = true;
                return true;
            }
        }
    }

    /// Writes as much pending output as the socket accepts, up to the write budget. Returns the next step for the
    /// connection.
    pub fn flush(&mut self, context: &mut LoopContext) -> Disposition {
        if self.lingering {
            return Disposition::Keep;
        }
        let mut requests = REQUESTS_AT_A_TIME;
        let mut budget = WRITE_BUDGET_BYTES;
        loop {
            let pending_bytes = self.socket.pending();
            let mut exhausted = match self.protocol {
                Protocol::Sniffing(_) => true,
                Protocol::Http1(_) => self.answer(context, &mut requests),
                Protocol::Http2(_) => false,
            };
            if let Protocol::Http2(session) = &mut self.protocol {
                // A full socket gets no further frames, so that they stay within the budgets of the calls' queues.
                while !self.socket.is_full() && self.socket.pending() < WRITE_AHEAD_BYTES {
                    let mut server = CallHandler {
                        context,
                        connection: &mut self.state,
                    };
                    match session.pull(&mut server) {
                        Ok(Some(bytes)) => self.socket.send(bytes),
                        Ok(None) => {
                            exhausted = true;
                            break;
                        }
                        Err(_) => {
                            self.state.closing = true;
                            exhausted = true;
                            break;
                        }
                    }
                }
                let mut server = CallHandler {
                    context,
                    connection: &mut self.state,
                };
                if exhausted && server.admit_waiting(session.ops()) {
                    exhausted = false;
                }
            }
            context.send_buffer_bound_bytes += self.socket.pending() - pending_bytes;
            match self.socket.flush() {
                Ok(n) => {
                    if n > 0 {
                        self.socket.written_at = Some(context.now);
                    }
                    budget = budget.saturating_sub(n);
                    add(&context.exchange.counters.client_bytes_out, n as u64);
                    if matches!(self.protocol, Protocol::Http2(_)) {
                        add(&context.exchange.counters.http2_bytes_out, n as u64);
                    }
                }
                Err(_) => return Disposition::Close,
            }
            if self.socket.pending() > 0 {
                return Disposition::Keep; // a writable event will come
            }
            if exhausted {
                break;
            }
            if requests == 0 {
                return Disposition::Again;
            }
            if budget == 0 {
                self.flush_due = true;
                return Disposition::Keep;
            }
        }
        let finished = match &self.protocol {
            Protocol::Http2(session) => session.finished(),
            Protocol::Http1(http1) => self.state.draining && http1.call.is_none(),
            Protocol::Sniffing(_) => self.state.draining,
        };
        if self.state.closing || finished || (self.state.drained && self.state.calls.is_empty()) {
            return self.linger(context);
        }
        if self.read_paused && !self.has_response_backlog(context) {
            self.read_paused = false;
            return Disposition::Again;
        }
        Disposition::Keep
    }

    /// Shuts down the write side of the connection, and waits briefly for the client to close its side.
    fn linger(&mut self, context: &mut LoopContext) -> Disposition {
        self.socket.send_close();
        let _ = self.socket.flush();
        if self
            .socket
            .stream
            .socket()
            .shutdown(std::net::Shutdown::Write)
            .is_err()
        {
            return Disposition::Close;
        }
        self.lingering = true;
        self.teardown(context);
        self.set_deadline(context, Some(LINGER));
        Disposition::Keep
    }

    /// Starts a graceful shutdown of the connection. New calls are refused, and calls in progress continue.
    pub fn drain(&mut self, context: &mut LoopContext) -> Disposition {
        if self.lingering {
            return Disposition::Keep;
        }
        self.begin_drain(context);
        self.flush(context)
    }

    pub fn is_http2(&self) -> bool {
        matches!(self.protocol, Protocol::Http2(_))
    }

    /// Like `drain`, but leaves the flush to the caller.
    pub fn begin_drain(&mut self, context: &mut LoopContext) {
        if std::mem::replace(&mut self.state.draining, true) {
            return;
        }
        if let Protocol::Http2(session) = &mut self.protocol {
            session.ops().shutdown_notice();
            let (token, serial) = (self.state.token, self.serial);
            context.timers.set(
                context.now + GOAWAY_NOTICE,
                Timer::Connection { token, serial },
            );
        }
    }

    /// Frees the calls of a closed connection, and reports unfinished ones to Python as cancelled.
    pub fn teardown(&mut self, context: &mut LoopContext) {
        while let Some(slot) = self.state.calls.last() {
            let slot = *slot as usize;
            CallHandler {
                context,
                connection: &mut self.state,
            }
            .forget(slot);
        }
    }
}

/// Builds the response to a request that is rejected before dispatch. Uses the JSON gateway's error format if `is_json`
/// is true.
fn refusal(status: u16, is_json: bool) -> HttpReply {
    let text = http1::reason(status);
    if is_json {
        let status = match status {
            413 | 431 => status::RESOURCE_EXHAUSTED,
            503 => status::UNAVAILABLE,
            _ => status::INVALID_ARGUMENT,
        };
        return gateway::refusal(status, text);
    }
    HttpReply {
        status,
        content_type: "text/plain".into(),
        headers: Vec::new(),
        body: format!("{text}\n").into_bytes(),
    }
}
