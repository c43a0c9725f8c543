//! One connection of a client: TLS, then HTTP/2 or HTTP/1.1, told apart by ALPN or by the first bytes.
//!
//! All methods run on the I/O thread and never block. An `Err` or `Fate::Close` means that the connection is to be closed
//! and its calls reported; nothing else follows from it.

use super::gateway;
use super::grpc::status;
use super::h2::{code, Body, Session, Template};
use super::http1::{self, Limits, Parsed, Reading};
use super::scope::Scope;
use super::serve::{ConnectionState, Server, World, GOAWAY_NOTICE};
use super::shared::{add, HttpReply, HttpRequest};
use super::sock::{Got, Sock};
use super::wheel::Timer;
use super::wire::{self, Wire};
use std::sync::Arc;
use std::time::{Duration, Instant};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// A connection reads at most this much before others get their turn.
const READ_BUDGET_BYTES: usize = 256 << 10;
/// A handshake step takes about a millisecond. Without a limit, a thousand reconnecting clients would delay the peers'
/// heartbeats for as long as an election timeout.
const MAX_HANDSHAKE_STEPS_PER_ROUND: usize = 16;
/// Frames are taken from nghttp2 up to this much ahead of the socket; the rest stays in the calls' queues.
const WRITE_AHEAD_BYTES: usize = 128 << 10;
/// A client that leaves more frames than this unread (short answers, resets, acknowledgements) is not read from either.
const MAX_WAITING_FRAMES: usize = 4096;

/// So many requests of HTTP/1.1 that follow each other are answered before others get their turn.
const REQUESTS_AT_A_TIME: usize = 16;

/// What a buffer for requests keeps while a connection goes on.
const KEPT_BUFFER_BYTES: usize = 16 << 10;

/// How long a closed connection waits for the client's own end.
const LINGER: Duration = Duration::from_secs(1);

/// What is to become of a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Fate {
    Keep,
    /// There is more to read; come again after the others.
    Again,
    Close,
}

enum Protocol {
    /// The first bytes do not tell yet.
    Sniffing(Vec<u8>),
    Http2(Box<Session>),
    Http1(Http1),
}

#[derive(Default)]
struct Http1 {
    buf: Vec<u8>,
    /// So much of `buf` were requests that have been read.
    done: usize,
    reading: Reading,
    /// The request that is being answered.
    call: Option<usize>,
    answer: wire::Answer,
    piece: wire::Piece,
    /// "100 Continue" was sent for the request in `buf`.
    continued: bool,
}

impl Http1 {
    /// A request of so many bytes has been read. What follows is moved only when it is less than what came before: there may
    /// be very many requests.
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
    sock: Sock,
    protocol: Protocol,
    template: Arc<Template>,
    /// When the connection is closed unless something happens.
    deadline: Option<Instant>,
    /// There was more to read when it left too much unread.
    held_up: bool,
    /// All is written; only the client's own end is awaited, so that nothing we sent is lost to a reset.
    lingering: bool,
    /// When the client last sent anything.
    heard_at: Instant,
    /// When a keep-alive ping was sent, if the client has been silent since.
    pinged_at: Option<Instant>,
}

impl Client {
    pub fn new(
        token: usize,
        serial: u64,
        sock: Sock,
        scope: Scope,
        template: Arc<Template>,
        w: &mut World,
    ) -> Self {
        let mut client = Client {
            serial,
            state: ConnectionState::new(token, scope),
            sock,
            protocol: Protocol::Sniffing(Vec::new()),
            template,
            deadline: None,
            held_up: false,
            lingering: false,
            heard_at: w.now,
            pinged_at: None,
        };
        client.set_deadline(w, Some(w.shared.config.handshake_timeout));
        client
    }

    pub fn source(&mut self) -> &mut dyn mio::event::Source {
        self.sock.stream.source()
    }

    fn set_deadline(&mut self, w: &mut World, after: Option<Duration>) {
        self.deadline = after.and_then(|after| w.now.checked_add(after));
        if let Some(at) = self.deadline {
            let (token, serial) = (self.state.token, self.serial);
            w.wheel.set(at, Timer::Connection { token, serial });
        }
    }

    /// A timer of this connection has fired.
    pub fn timer(&mut self, w: &mut World) -> Fate {
        if self.state.draining && !self.state.drained && !self.lingering {
            if let Protocol::Http2(session) = &mut self.protocol {
                self.state.drained = true;
                session.ops().goaway(code::NO_ERROR, b"");
                return self.flush(w);
            }
        }
        match self.deadline {
            Some(at) if at <= w.now => Fate::Close,
            _ => Fate::Keep,
        }
    }

    /// Pings a silent HTTP/2 client, and closes the connection if the client does not respond in time.
    pub fn keep_alive(&mut self, w: &mut World) -> Fate {
        let Protocol::Http2(session) = &mut self.protocol else {
            return Fate::Keep;
        };
        let config = &w.shared.config;
        // While the inbox is full, the response may be waiting unread in the socket.
        let is_unread = self.sock.readable && !self.held_up;
        match self.pinged_at {
            _ if is_unread || self.state.draining || self.lingering => Fate::Keep,
            Some(at) if w.now.duration_since(at) >= config.keepalive_timeout => {
                add(&w.shared.counters.keepalive_timeouts, 1);
                Fate::Close
            }
            None if w.now.duration_since(self.heard_at) >= config.keepalive_interval => {
                self.pinged_at = Some(w.now);
                session.ops().ping();
                self.flush(w)
            }
            _ => Fate::Keep,
        }
    }

    pub fn hung_up(&mut self) {
        self.sock.hung_up = true;
    }

    /// The kernel has something for us. It says so once: to be noted even when nothing may be read now.
    pub fn readable(&mut self) {
        self.sock.readable = true;
    }

    /// Reads what there is, within the budget, and writes what that led to.
    pub fn read(&mut self, w: &mut World, scratch: &mut [u8]) -> Fate {
        if self.sock.is_handshaking() {
            if w.handshake_steps == MAX_HANDSHAKE_STEPS_PER_ROUND {
                add(&w.shared.counters.handshakes_deferred, 1);
                return Fate::Again;
            }
            w.handshake_steps += 1;
        }
        let mut budget = READ_BUDGET_BYTES;
        let mut end = false;
        while budget > 0 && (self.lingering || !self.state.closing) {
            if self.owes_too_much(w) {
                self.held_up = true;
                // Who has left never takes an answer, and its end is behind what is not read.
                end = self.sock.hung_up && matches!(self.protocol, Protocol::Http1(_));
                break;
            }
            match self.sock.read(scratch) {
                Ok(Got::Bytes(n)) if self.lingering => budget = budget.saturating_sub(n),
                Ok(Got::Bytes(n)) => {
                    (self.heard_at, self.pinged_at) = (w.now, None);
                    add(&w.shared.counters.client_bytes_in, n as u64);
                    budget = budget.saturating_sub(n);
                    if !self.feed(w, &scratch[..n]) {
                        self.state.closing = true;
                    }
                    if std::mem::take(&mut self.state.intake.is_asked) {
                        budget = 0;
                    }
                    if matches!(self.protocol, Protocol::Http2(_)) {
                        add(&w.shared.counters.http2_bytes_in, n as u64);
                    }
                }
                Ok(Got::Nothing) => break,
                Ok(Got::End) => {
                    end = true;
                    break;
                }
                Err(_) => {
                    let _ = self.sock.flush(); // a TLS alert may say why
                    return Fate::Close;
                }
            }
        }
        match self.flush(w) {
            Fate::Keep if end => Fate::Close,
            Fate::Keep if budget == 0 => Fate::Again,
            fate => fate,
        }
    }

    /// Whether the client must take answers before it may ask on. (What bodies of HTTP/2 hold is bounded otherwise, and
    /// must not count: some wait for a window that the client opens by a frame.)
    fn owes_too_much(&self, w: &World) -> bool {
        match &self.protocol {
            Protocol::Sniffing(_) => false,
            Protocol::Http2(session) => {
                self.sock.pending() > 0 && session.waiting_frames() > MAX_WAITING_FRAMES
            }
            Protocol::Http1(http1) => {
                let config = &w.shared.config;
                let whole_request = config.max_header_bytes + config.max_http_body_bytes;
                http1.call.is_some() && http1.buf.len() - http1.done > whole_request
            }
        }
    }

    /// Takes bytes from the client. False: close after what is pending is written.
    fn feed(&mut self, w: &mut World, bytes: &[u8]) -> bool {
        match &mut self.protocol {
            Protocol::Sniffing(seen) => {
                seen.extend_from_slice(bytes);
                let seen = std::mem::take(seen);
                self.decide(w, seen)
            }
            Protocol::Http2(session) => {
                let mut server = Server {
                    w,
                    c: &mut self.state,
                };
                let ok = session.receive(bytes, &mut server).is_ok();
                if !ok {
                    add(&w.shared.counters.connection_errors, 1);
                }
                ok
            }
            Protocol::Http1(http1) => {
                http1.buf.extend_from_slice(bytes);
                self.next_request(w)
            }
        }
    }

    fn decide(&mut self, w: &mut World, seen: Vec<u8>) -> bool {
        let common = seen.len().min(PREFACE.len());
        let is_http2 = !self.state.scope.is_monitoring()
            && (self.sock.alpn_is_h2() || seen[..common] == PREFACE[..common]);
        if is_http2 && common < PREFACE.len() && !self.sock.alpn_is_h2() {
            self.protocol = Protocol::Sniffing(seen);
            return true;
        }
        self.state.is_authenticated = self.sock.is_authenticated();
        if is_http2 {
            self.set_deadline(w, None);
            self.state.common_name = self.sock.common_name();
            self.protocol = Protocol::Http2(Box::new(Session::server(&self.template)));
        } else {
            self.set_deadline(w, Some(w.shared.config.handshake_timeout));
            self.protocol = Protocol::Http1(Http1::default());
        }
        self.feed(w, &seen)
    }

    /// Reads the next HTTP/1.1 request from the buffer, unless one is in progress.
    fn next_request(&mut self, w: &mut World) -> bool {
        let shared = w.shared.clone();
        let config = &shared.config;
        let Protocol::Http1(http1) = &mut self.protocol else {
            return true;
        };
        if http1.call.is_some() {
            return true;
        }
        if http1.buf.is_empty() {
            self.set_deadline(w, Some(config.idle_http1_timeout));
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
                self.sock.send(b"HTTP/1.1 100 Continue\r\n\r\n");
            }
            Parsed::WantsContinue => {}
            Parsed::Bad(status) => {
                add(&shared.counters.calls_rejected, 1);
                let server = Server {
                    w,
                    c: &mut self.state,
                };
                let is_json = server.gateway(http1::target(buf)).is_some();
                let reply = refusal(status, is_json);
                self.sock.send(&http1::response(&reply, false, false));
                return false;
            }
            Parsed::Request {
                consumed,
                keep_alive,
            } => {
                http1.take(consumed);
                http1.answer.expect(keep_alive, request.takes_chunks);
                http1.continued = false;
                let mut server = Server {
                    w,
                    c: &mut self.state,
                };
                let Some(slot) = server.open(0) else {
                    let reply = refusal(503, server.gateway(&request.path).is_some());
                    self.sock.send(&http1::response(&reply, false, false));
                    return false;
                };
                http1.call = Some(slot);
                add(&shared.counters.http_calls, 1);
                server.requested(&mut http1.answer, slot, request);
                self.deadline = None;
                return true;
            }
        }
        // The time for a request begins with its first byte.
        if self
            .deadline
            .is_none_or(|at| at > w.now + config.handshake_timeout)
        {
            self.set_deadline(w, Some(config.handshake_timeout));
        }
        true
    }

    /// Runs an operation of a call. The connection is to be flushed afterwards.
    pub fn with_call(&mut self, w: &mut World, run: impl FnOnce(&mut Server<'_>, &mut dyn Wire)) {
        let is_draining = self.state.draining;
        let mut server = Server {
            w,
            c: &mut self.state,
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

    /// Gives a client of HTTP/1.1 what it can take of its answer, and goes on with its next request. False: there is more to
    /// give. At most `requests` are brought to an end.
    fn answer(&mut self, w: &mut World, requests: &mut usize) -> bool {
        loop {
            let Protocol::Http1(http1) = &mut self.protocol else {
                return true;
            };
            let (Some(slot), true) = (http1.call, http1.answer.has_begun) else {
                return true;
            };
            if self.sock.pending() >= WRITE_AHEAD_BYTES || *requests == 0 {
                return false;
            }
            let mut server = Server {
                w,
                c: &mut self.state,
            };
            let given = match http1.answer.has_body {
                true => server.give(&mut http1.answer, slot, &mut http1.piece),
                false => Body::End,
            };
            let ends = matches!(given, Body::End);
            http1.answer.send(&mut http1.piece, ends);
            self.sock.send(&http1.answer.text);
            http1.answer.text.clear();
            if http1.answer.is_broken {
                self.state.closing = true;
                return true;
            }
            match given {
                Body::More => continue,
                Body::Later => return true,
                Body::End | Body::Trailers => {}
            }
            *requests -= 1;
            http1.call = None;
            let keep_alive = http1.answer.keep_alive;
            server.forget(slot);
            if !keep_alive || !self.next_request(w) {
                self.state.closing = true;
                return true;
            }
        }
    }

    /// Writes what can be written.
    pub fn flush(&mut self, w: &mut World) -> Fate {
        if self.lingering {
            return Fate::Keep;
        }
        let mut requests = REQUESTS_AT_A_TIME;
        loop {
            let mut dry = match self.protocol {
                Protocol::Sniffing(_) => true,
                Protocol::Http1(_) => self.answer(w, &mut requests),
                Protocol::Http2(_) => false,
            };
            if let Protocol::Http2(session) = &mut self.protocol {
                while self.sock.pending() < WRITE_AHEAD_BYTES {
                    let mut server = Server {
                        w,
                        c: &mut self.state,
                    };
                    match session.pull(&mut server) {
                        Ok(Some(bytes)) => self.sock.send(bytes),
                        Ok(None) => {
                            dry = true;
                            break;
                        }
                        Err(_) => {
                            self.state.closing = true;
                            dry = true;
                            break;
                        }
                    }
                }
                let mut server = Server {
                    w,
                    c: &mut self.state,
                };
                if dry && server.let_in(session.ops()) {
                    dry = false;
                }
            }
            match self.sock.flush() {
                Ok(n) => {
                    add(&w.shared.counters.client_bytes_out, n as u64);
                    if matches!(self.protocol, Protocol::Http2(_)) {
                        add(&w.shared.counters.http2_bytes_out, n as u64);
                    }
                }
                Err(_) => return Fate::Close,
            }
            if self.sock.pending() > 0 {
                return Fate::Keep; // a writable event will come
            }
            if dry {
                break;
            }
            if requests == 0 {
                return Fate::Again;
            }
        }
        let finished = match &self.protocol {
            Protocol::Http2(session) => session.finished(),
            Protocol::Http1(http1) => self.state.draining && http1.call.is_none(),
            Protocol::Sniffing(_) => self.state.draining,
        };
        if self.state.closing || finished || (self.state.drained && self.state.calls.is_empty()) {
            return self.linger(w);
        }
        if self.held_up && !self.owes_too_much(w) {
            self.held_up = false;
            return Fate::Again;
        }
        Fate::Keep
    }

    /// Ends our side, and waits a little for the client to end its own.
    fn linger(&mut self, w: &mut World) -> Fate {
        self.sock.send_close();
        let _ = self.sock.flush();
        if self
            .sock
            .stream
            .socket()
            .shutdown(std::net::Shutdown::Write)
            .is_err()
        {
            return Fate::Close;
        }
        self.lingering = true;
        self.bury(w);
        self.set_deadline(w, Some(LINGER));
        Fate::Keep
    }

    /// Begins a graceful end: no new calls, those in progress go on.
    pub fn drain(&mut self, w: &mut World) -> Fate {
        if self.lingering {
            return Fate::Keep;
        }
        self.state.draining = true;
        if let Protocol::Http2(session) = &mut self.protocol {
            session.ops().shutdown_notice();
            let (token, serial) = (self.state.token, self.serial);
            w.wheel
                .set(w.now + GOAWAY_NOTICE, Timer::Connection { token, serial });
        }
        self.flush(w)
    }

    /// Reports and frees the calls of a connection that is no more.
    pub fn bury(&mut self, w: &mut World) {
        while let Some(slot) = self.state.calls.last() {
            let slot = *slot as usize;
            Server {
                w,
                c: &mut self.state,
            }
            .forget(slot);
        }
    }
}

/// What is said of a request that is not even looked at; with the gateway's words, if it was for the gateway.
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
