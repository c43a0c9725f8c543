//! Peer links: long-lived TCP or TLS connections that carry opaque frames in both directions.
//!
//! `protocol::peer_frame` defines the preface and the frames.
//!
//! The connecting side sends the preface and one frame, its hello. The other side responds with the preface and one
//! frame. The first byte of that frame is 1 (accepted) or 0 (rejected), followed by the reply or the reason. A rejected
//! connection is then closed. On an accepted connection, frames flow in both directions.
//!
//! A wrong preface, a wrong checksum or an oversized frame closes the connection. The checksum protects against faulty
//! middleboxes and memory. Protection against attackers requires TLS.
//!
//! A link outlives its connections. The connecting side reconnects until the link
//! is removed. Frames that are queued when a connection closes are dropped, and never sent on the next connection.

use crate::locks::lock;
use crate::transport::net::socket::{ReadOutcome, Socket};
use crate::transport::net::timers::{Timer, TimerWheel};
use crate::transport::net::tls::source::{self, Verdict};
use crate::transport::protocol::peer_frame::{Frame, HEAD_BYTES, PREFACE, read_frame, write_frame};
use crate::transport::queues::counters::add;
use crate::transport::queues::exchange::Exchange;
use crate::transport::queues::inbox::{Event, Inbox};
use crate::transport::queues::link_status::LinkStatus;
use crate::transport::queues::message::{Arena, Message};
use crate::transport::queues::outbox::Command;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum size of a hello or of the reply to it.
pub const MAX_HELLO_BYTES: usize = 64 << 10;
const READ_BUDGET_BYTES: usize = 1 << 20;
/// The kernel's timeout and the handshake deadline expire at about the same time, so both have this text.
const TIMED_OUT: &str = "i/o timeout";
/// TCP user timeout: the connection is closed if sent data stays unacknowledged for this long.
pub const USER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The TCP connection is being established.
    Connecting,
    /// Waiting for the other side's preface and first frame.
    AwaitingHello,
    /// Waiting for the check of the source address, and then for Python to accept or reject an inbound hello.
    Deciding,
    Open,
    /// Close once everything is written.
    Closing,
}

/// How an outbound connection has ended, which decides when the link is dialed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEnd {
    WasUp,
    /// No process has answered: the port is closed, the host is silent, or a proxy has no backend.
    Unanswered,
    /// The other side has rejected the hello.
    Rejected,
    /// Any other failure, such as a TLS error.
    Failed,
}

/// The part of the event loop's state that a peer connection uses.
pub struct PeerContext<'a> {
    pub exchange: &'a Arc<Exchange>,
    pub inbox: &'a mut Inbox,
    pub timers: &'a mut TimerWheel,
    pub now: Instant,
}

/// One connection of a link.
pub struct Peer {
    pub serial: u64,
    pub link: u64,
    pub outbound: bool,
    remote: SocketAddr,
    socket: Socket,
    stage: Stage,
    buf: Vec<u8>,
    hello_received: bool,
    /// The other side has rejected the hello or failed the TLS handshake, if that is known.
    refusal: Option<LinkEnd>,
    status: Arc<LinkStatus>,
    /// Bytes that are queued on the socket and still counted in `status`.
    counted: usize,
    deadline: Option<Instant>,
    /// Python has been notified of this connection: of its hello (inbound), or that the link is up (outbound).
    pub announced: bool,
}

impl Peer {
    /// Creates the state for an accepted connection.
    pub fn inbound(
        token: usize,
        serial: u64,
        link: u64,
        socket: Socket,
        remote: SocketAddr,
        context: &mut PeerContext<'_>,
    ) -> Self {
        let status = Arc::new(LinkStatus::default());
        Self::new(token, serial, link, socket, remote, status, None, context)
    }

    /// Creates the state for a connection that is being dialed, and queues `hello` as its first frame.
    #[allow(clippy::too_many_arguments)]
    pub fn outbound(
        token: usize,
        serial: u64,
        link: u64,
        socket: Socket,
        remote: SocketAddr,
        status: Arc<LinkStatus>,
        hello: &[u8],
        context: &mut PeerContext<'_>,
    ) -> Self {
        Self::new(
            token,
            serial,
            link,
            socket,
            remote,
            status,
            Some(hello),
            context,
        )
    }

    #[allow(clippy::too_many_arguments)]
    fn new(
        token: usize,
        serial: u64,
        link: u64,
        mut socket: Socket,
        remote: SocketAddr,
        status: Arc<LinkStatus>,
        hello: Option<&[u8]>,
        context: &mut PeerContext<'_>,
    ) -> Self {
        if let Some(hello) = hello {
            let mut out = PREFACE.to_vec();
            write_frame(&mut out, &[hello]);
            socket.send(&out);
        }
        let deadline = context.now + context.exchange.config.handshake_timeout;
        context
            .timers
            .set(deadline, Timer::Connection { token, serial });
        Peer {
            serial,
            link,
            outbound: hello.is_some(),
            remote,
            socket,
            stage: if hello.is_some() {
                Stage::Connecting
            } else {
                Stage::AwaitingHello
            },
            buf: Vec::new(),
            hello_received: false,
            refusal: None,
            status,
            counted: 0,
            deadline: Some(deadline),
            announced: false,
        }
    }

    pub fn source(&mut self) -> &mut dyn mio::event::Source {
        self.socket.stream.source()
    }

    pub fn is_connecting(&self) -> bool {
        self.stage == Stage::Connecting
    }

    /// Classifies an outbound connection that is being closed.
    pub fn ending(&self) -> LinkEnd {
        let has_tls_peer = self.socket.is_tls_established();
        match self.refusal {
            _ if self.announced => LinkEnd::WasUp,
            Some(ending) => ending,
            None if has_tls_peer => LinkEnd::Failed,
            None => LinkEnd::Unanswered,
        }
    }

    /// Records why an outbound connection ends before the reply to its hello. Does nothing for other connections.
    fn dial_failed(&self, cause: impl Display) {
        let step = match self.stage {
            Stage::Connecting => "dial tcp",
            Stage::AwaitingHello if self.outbound => "handshake with",
            _ => return,
        };
        *lock(&self.status.dial_error) = Some(format!("{step} {}: {cause}", self.remote));
    }

    fn protocol_violated(&mut self, reason: &str) {
        self.refusal = Some(LinkEnd::Failed);
        self.dial_failed(reason);
        self.socket.report(reason.into());
    }

    /// Returns whether the handshake deadline has passed. The connection must then be closed.
    pub fn timer(&self, context: &PeerContext<'_>) -> bool {
        let has_expired = self.deadline.is_some_and(|at| at <= context.now);
        if has_expired {
            self.dial_failed(TIMED_OUT);
        }
        has_expired
    }

    pub fn hung_up(&mut self) {
        self.socket.hung_up = true;
    }

    /// Handles a writable event, which means that the socket has connected or has free buffer space. Returns false if
    /// the connection must be closed.
    pub fn writable(&mut self, context: &mut PeerContext<'_>) -> bool {
        if self.stage == Stage::Connecting {
            if let Ok(Some(error)) | Err(error) = self.socket.stream.socket().take_error() {
                match error.kind() {
                    ErrorKind::TimedOut => self.dial_failed(TIMED_OUT),
                    _ => self.dial_failed(error),
                }
                return false;
            }
            match self.socket.stream.socket().peer_addr() {
                Ok(_) => self.stage = Stage::AwaitingHello,
                Err(_) => return true, // not connected yet
            }
        }
        self.flush(context)
    }

    /// Records a readable event. The event is edge-triggered, so it must be recorded even while reading is paused.
    pub fn readable(&mut self) {
        self.socket.readable = true;
    }

    /// Reads the available data, up to the read budget. Returns whether more may be available, or `None` if the
    /// connection must be closed.
    pub fn read(&mut self, context: &mut PeerContext<'_>, scratch: &mut [u8]) -> Option<bool> {
        if self.stage == Stage::Connecting {
            return Some(false);
        }
        let mut budget = READ_BUDGET_BYTES;
        while budget > 0 {
            match self.socket.read(scratch) {
                Ok(ReadOutcome::Bytes(n)) => {
                    add(&context.exchange.counters.peer_bytes_in, n as u64);
                    add(&self.status.bytes_in, n as u64);
                    budget = budget.saturating_sub(n);
                    if !self.feed(context, &scratch[..n]) {
                        let _ = self.flush(context);
                        return None;
                    }
                }
                Ok(ReadOutcome::Nothing) => break,
                ended @ (Ok(ReadOutcome::End) | Err(_)) => {
                    match ended {
                        Ok(_) => self.dial_failed("the other side closed the connection"),
                        Err(error) => {
                            if error.kind() == ErrorKind::InvalidData {
                                self.refusal = Some(LinkEnd::Failed);
                            }
                            self.dial_failed(error)
                        }
                    }
                    let _ = self.socket.flush();
                    return None;
                }
            }
        }
        self.flush(context).then_some(budget == 0)
    }

    fn feed(&mut self, context: &mut PeerContext<'_>, bytes: &[u8]) -> bool {
        if self.buf.is_empty() && self.stage == Stage::Open {
            let Some(used) = self.frames(context, bytes) else {
                return false;
            };
            self.buf.extend_from_slice(&bytes[used..]);
            return true;
        }
        self.buf.extend_from_slice(bytes);
        let buf = std::mem::take(&mut self.buf);
        let used = self.frames(context, &buf);
        self.buf = buf;
        match used {
            Some(used) => {
                if used == self.buf.len() && self.buf.capacity() > READ_BUDGET_BYTES {
                    self.buf = Vec::new();
                } else {
                    self.buf.drain(..used);
                }
                // While Python decides on the hello, the peer may send only a limited amount of early data.
                self.stage != Stage::Deciding || self.buf.len() <= READ_BUDGET_BYTES
            }
            None => false,
        }
    }

    /// Processes the complete frames at the start of `buf`. Returns the number of bytes consumed, or `None` if the
    /// connection must be closed.
    fn frames(&mut self, context: &mut PeerContext<'_>, buf: &[u8]) -> Option<usize> {
        let mut at = 0;
        while matches!(self.stage, Stage::AwaitingHello | Stage::Open) {
            if !self.hello_received {
                let common = (buf.len() - at).min(PREFACE.len());
                if buf[at..at + common] != PREFACE[..common] {
                    self.protocol_violated("the other side does not use the peer protocol");
                    return None;
                }
                if common < PREFACE.len() {
                    break;
                }
                self.hello_received = true;
                at += common;
            }
            let max = match self.stage {
                Stage::Open => context.exchange.config.max_peer_frame_bytes,
                _ => MAX_HELLO_BYTES + 1,
            };
            match read_frame(&buf[at..], max) {
                Frame::Incomplete => break,
                Frame::TooLarge | Frame::Corrupt => {
                    self.protocol_violated("a frame is too large or has a wrong checksum");
                    return None;
                }
                Frame::Complete(payload) => {
                    at += HEAD_BYTES + payload.len();
                    if self.stage == Stage::Open {
                        add(&context.exchange.counters.peer_frames_in, 1);
                        let first = payload.first();
                        let deferrable = first
                            .is_some_and(|b| context.exchange.config.deferrable_frames.contains(b));
                        let frame = context.inbox.arena.put(payload);
                        context.inbox.push_peer(self.link, frame, deferrable);
                    } else if !self.handle_hello(context, payload) {
                        return None;
                    }
                }
            }
        }
        Some(at)
    }

    /// Handles the other side's first frame, which is a hello or the reply to one. Returns false if the connection must
    /// be closed.
    fn handle_hello(&mut self, context: &mut PeerContext<'_>, payload: &[u8]) -> bool {
        if !self.outbound {
            self.stage = Stage::Deciding;
            let (link, hello) = (self.link, payload.to_vec());
            let Some(certificate) = self.socket.certificate_for_source_check() else {
                return self.source_checked(context, hello, Ok(()));
            };
            let exchange = context.exchange.clone();
            if lock(&exchange.source_trials).is_some() {
                // The handshake does not wait for the resolver. A result after its deadline would have failed it.
                let (claim, address, deadline) = (hello.clone(), self.remote.ip(), self.deadline);
                source::check(&certificate, address, move |verdict| {
                    let has_passed = verdict.is_ok() && Some(Instant::now()) < deadline;
                    let mut trials = lock(&exchange.source_trials);
                    if let Some(trials) = trials
                        .as_mut()
                        .filter(|kept| kept.len() < source::MAX_TRIALS)
                    {
                        trials.push((claim, address, has_passed));
                    }
                });
                return self.source_checked(context, hello, Ok(()));
            }
            source::check(&certificate, self.remote.ip(), move |verdict| {
                let checked = Command::PeerSourceChecked {
                    link,
                    hello,
                    verdict,
                };
                exchange.submit(|outbox| outbox.commands.push(checked));
            });
            return true;
        }
        *lock(&self.status.dial_error) = Some(String::new());
        match payload.split_first() {
            Some((1, reply)) => {
                self.announced = true;
                self.open();
                context.inbox.push(Event::PeerUp {
                    link: self.link,
                    hello_reply: reply.to_vec(),
                });
                true
            }
            Some((0, reason)) => {
                self.refusal = Some(LinkEnd::Rejected);
                context.inbox.push(Event::PeerRejected {
                    link: self.link,
                    reason: reason.to_vec(),
                });
                false
            }
            _ => {
                self.protocol_violated("the other side does not use the peer protocol");
                false
            }
        }
    }

    /// Passes an inbound hello to Python if the source address is acceptable. Returns false if the connection must be
    /// closed.
    pub fn source_checked(
        &mut self,
        context: &mut PeerContext<'_>,
        hello: Vec<u8>,
        verdict: Verdict,
    ) -> bool {
        if let Err(reason) = verdict {
            self.socket.report(reason.into());
            return false;
        }
        self.announced = true;
        lock(&context.exchange.links).insert(self.link, self.status.clone());
        context.inbox.push(Event::PeerInbound {
            link: self.link,
            hello,
            remote: self.remote,
        });
        true
    }

    fn open(&mut self) {
        self.stage = Stage::Open;
        self.deadline = None;
        lock(&self.status.state).up = true;
    }

    /// Applies Python's decision on an inbound hello, and queues the reply or the rejection reason `text`.
    pub fn decide(&mut self, accept: bool, text: &[u8]) {
        if self.stage != Stage::Deciding {
            return;
        }
        let mut out = PREFACE.to_vec();
        write_frame(&mut out, &[&[u8::from(accept)], text]);
        self.socket.send(&out);
        if accept {
            self.open();
        } else {
            self.stage = Stage::Closing;
        }
    }

    /// Processes the frames that arrived while Python decided on the hello. Returns false if the connection must be
    /// closed.
    pub fn resume(&mut self, context: &mut PeerContext<'_>) -> bool {
        self.feed(context, &[])
    }

    /// Queues a frame for the socket.
    pub fn send(&mut self, context: &mut PeerContext<'_>, frame: &Message, arena: &Arena) {
        let payload = frame.bytes(arena);
        write_frame(self.socket.queue(), &[payload]);
        self.counted += payload.len() + HEAD_BYTES;
        add(&context.exchange.counters.peer_frames_out, 1);
    }

    /// Writes as much pending output as the socket accepts. Returns false if the connection must be closed.
    pub fn flush(&mut self, context: &mut PeerContext<'_>) -> bool {
        if self.stage == Stage::Connecting {
            return true;
        }
        let n = match self.socket.flush() {
            Ok(n) => n,
            Err(error) => {
                self.dial_failed(error);
                return false;
            }
        };
        add(&context.exchange.counters.peer_bytes_out, n as u64);
        add(&self.status.bytes_out, n as u64);
        let left = self.counted.min(self.socket.pending());
        if self.counted > left {
            lock(&self.status.state).queued -= self.counted - left;
        }
        self.counted = left;
        if self.stage == Stage::Closing && self.socket.pending() == 0 {
            self.socket.send_close();
            let _ = self.socket.flush();
            return false;
        }
        true
    }

    /// Marks the link as down after its connection has closed. Resets the queue size and advances the epoch, so that
    /// frames still in the outbox are dropped.
    pub fn teardown(&mut self) {
        let mut state = lock(&self.status.state);
        state.up = false;
        state.epoch += 1;
        state.queued = 0;
        self.counted = 0;
    }

    pub fn epoch(&self) -> u64 {
        lock(&self.status.state).epoch
    }
}
