//! The queue from the event loop to Python: calls, events and peer frames.

use super::message::{Arena, Message};
use crate::transport::protocol::http::{HttpRequest, Metadata};
use std::net::SocketAddr;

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
    CallEnded(Box<CallReport>),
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

/// The end of a call. `_engine.pyi` describes the fields under `EV_CALL_ENDED`.
pub struct CallReport {
    pub call: u64,
    pub method: u32,
    pub status: u32,
    pub text: String,
    pub response_bytes: usize,
    pub response_head: Vec<u8>,
    pub slow: Option<SlowCall>,
}

pub struct SlowCall {
    pub client: Vec<u8>,
    pub metadata: Metadata,
    pub request_head: Vec<u8>,
    pub request_bytes: usize,
    pub began_at: f64,
    pub ended_at: f64,
    pub slow_calls: u64,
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
    pub fn append(&mut self, other: &mut Inbox) {
        let base = self.arena.append(&other.arena);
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
