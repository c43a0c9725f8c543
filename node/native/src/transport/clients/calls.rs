//! A slab that holds all calls in progress.
//!
//! A call id combines the slot number with the slot's use count. A reply therefore finds its call without a map, and a
//! stale id matches nothing. Slots keep their buffers, so a call needs no allocation once the slab has warmed up.

use super::call_tracing::{RequestedReports, Trace};
use super::gateway::JsonAnswer;
use super::progress::Progress;
use crate::transport::protocol::h2::request::RequestCheck;
use crate::transport::protocol::http::{HttpRequest, Metadata};
use crate::transport::queues::call_id::{ID_LIMIT, MAX_SLOTS, SLOT_BITS, slot_of};
use crate::transport::queues::stream_backlog::StreamBacklog;
use std::sync::Arc;
use std::time::Instant;

/// A buffer with a larger capacity is freed when its call closes, instead of staying with the slot.
pub(super) const KEPT_BUFFER_BYTES: usize = 16 << 10;
/// Capacity to which the send buffer of an open call shrinks after a burst. A stream may stay open for weeks.
const KEPT_STREAM_BUFFER_BYTES: usize = 128 << 10;

/// The type of a call, as far as it is known.
#[derive(Default)]
pub enum Kind {
    /// The slot is free.
    #[default]
    Free,
    /// The request headers are still arriving.
    New,
    Unary,
    Stream,
    Http,
    /// The server has answered or aborted the call. Further request data is dropped.
    Over,
}

/// A registered RPC method.
#[derive(Clone, Copy)]
pub struct Method {
    pub id: u32,
    pub streaming: bool,
    /// The position in `Config::capture` at which calls to this method report their remaining time, if they do.
    pub timeout_capture: Option<u8>,
    pub reporting: RequestedReports,
}

/// How the response ends once `out` is drained.
pub enum ResponseEnd {
    /// gRPC trailers. The text is already percent-encoded.
    Status(u32, Vec<u8>),
    /// Plain HTTP: just the end of the body.
    Plain,
}

#[derive(Default)]
pub struct Call {
    pub id: u64,
    pub connection: usize,
    /// Index of this call in its connection's list of calls.
    pub(super) place: usize,
    /// HTTP/2 stream id, or 0 for an HTTP/1.1 request.
    pub(super) stream_id: i32,
    pub kind: Kind,
    pub method: Option<Method>,
    pub(super) is_grpc: bool,
    pub(super) header_bytes: usize,
    pub(super) check: RequestCheck,
    pub metadata: Metadata,
    pub(super) encoding: Option<Vec<u8>>,
    pub deadline: Option<Instant>,
    pub http: Option<Box<HttpRequest>>,
    pub(super) is_head: bool,
    /// Request bytes that have been received but not yet passed to Python.
    pub received: Vec<u8>,
    /// Whether the request message has asked for buffer space because of its size. `reserved_bytes` is the number of bytes
    /// reserved for it (see `admission`).
    pub(super) asked: bool,
    pub(super) reserved_bytes: usize,
    /// Memory of the call and its headers while the request is partial, otherwise 0.
    pub head_bytes: usize,
    pub progress: Progress,
    pub(super) half_closed: bool,
    /// The send buffer. The bytes from offset `sent` on are still unsent.
    pub(super) out: Vec<u8>,
    pub(super) sent: usize,
    /// For a message that is sent in parts, the number of its bytes that are not queued yet.
    pub(super) remaining_bytes: usize,
    pub ending: Option<ResponseEnd>,
    pub(super) headers_sent: bool,
    /// The response body is deferred: nghttp2 found nothing to send and waits to be resumed.
    pub(super) parked: bool,
    /// Python has been notified of this call, so it must also be notified if the call ends early.
    pub announced: bool,
    /// The outcome is decided, by a reply or by the engine. No cancellation is reported after that.
    pub(super) finished: bool,
    pub backlog: Option<Arc<StreamBacklog>>,
    /// Set for a JSON gateway call. Converts the protobuf in the send buffer to JSON as it is sent.
    pub(super) json: Option<Box<JsonAnswer>>,
    pub(super) trace: Trace,
}

impl Call {
    pub fn queued(&self) -> usize {
        self.out.len() - self.sent
    }

    /// Switches a unary call to a streaming response. Returns false unless it is a unary call that awaits its response.
    pub fn answer_in_parts(&mut self, backlog: Arc<StreamBacklog>) -> bool {
        let waits = self.announced && !self.finished && matches!(self.kind, Kind::Unary);
        if waits {
            self.kind = Kind::Stream;
            self.backlog = Some(backlog);
        }
        waits
    }

    /// Returns the unsent bytes of a response that was queued in one piece. Returns 0 for a streaming response, which
    /// its backlog accounts for.
    pub(super) fn unsent_answer(&self) -> u64 {
        match self.backlog {
            Some(_) => 0,
            None => self.queued() as u64,
        }
    }

    /// Drops sent bytes from the front of the send buffer if that is worth the copy, and frees capacity left from a
    /// burst.
    pub(super) fn compact(&mut self) {
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
            self.out.shrink_to(KEPT_STREAM_BUFFER_BYTES);
        } else if self.sent > KEPT_BUFFER_BYTES && self.sent > self.out.len() / 2 {
            self.out.drain(..self.sent);
            self.sent = 0;
            self.out.shrink_to(KEPT_STREAM_BUFFER_BYTES);
        }
    }
}

pub struct Calls {
    slots: Vec<Call>,
    free: Vec<u32>,
    max: usize,
}

impl Calls {
    pub fn new(max: usize) -> Self {
        Calls {
            slots: Vec::new(),
            free: Vec::new(),
            max: max.min(MAX_SLOTS),
        }
    }

    /// Allocates a slot for a new call. Returns `None` if the maximum number of calls is reached.
    pub fn open(&mut self, connection: usize, stream_id: i32) -> Option<usize> {
        let slot = match self.free.pop() {
            Some(slot) => slot as usize,
            None if self.slots.len() < self.max => {
                self.slots.push(Call {
                    id: self.slots.len() as u64,
                    ..Call::default()
                });
                self.slots.len() - 1
            }
            None => return None,
        };
        let call = &mut self.slots[slot];
        call.id += 1 << SLOT_BITS;
        if call.id >= ID_LIMIT {
            call.id = (1 << SLOT_BITS) | slot as u64;
        }
        call.connection = connection;
        call.stream_id = stream_id;
        call.kind = Kind::New;
        Some(slot)
    }

    /// Frees the slot, keeping its buffers unless they are large.
    pub fn close(&mut self, slot: usize) {
        let call = &mut self.slots[slot];
        let mut received = std::mem::take(&mut call.received);
        let mut out = std::mem::take(&mut call.out);
        for buf in [&mut received, &mut out] {
            buf.clear();
            if buf.capacity() > KEPT_BUFFER_BYTES {
                *buf = Vec::new();
            }
        }
        let mut request_head = std::mem::take(&mut call.trace.request_head);
        request_head.clear();
        *call = Call {
            id: call.id,
            received,
            out,
            ..Call::default()
        };
        call.trace.request_head = request_head;
        self.free.push(slot as u32);
    }

    pub fn get(&mut self, slot: usize) -> &mut Call {
        &mut self.slots[slot]
    }

    /// Returns the slot of the call `id`, or `None` if that call no longer exists.
    pub fn find(&self, id: u64) -> Option<usize> {
        let slot = slot_of(id);
        let call = self.slots.get(slot)?;
        (call.id == id && !matches!(call.kind, Kind::Free)).then_some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_not_reused() {
        let mut calls = Calls::new(2);
        let a = calls.open(1, 1).unwrap();
        let first = calls.get(a).id;
        assert_eq!(calls.find(first), Some(a));
        calls.close(a);
        assert_eq!(calls.find(first), None);
        let b = calls.open(2, 3).unwrap();
        assert_eq!(a, b);
        assert_ne!(calls.get(b).id, first);
        assert_eq!(calls.find(first), None);
        assert!(calls.open(2, 5).is_some() && calls.open(2, 7).is_none());
    }

    #[test]
    fn ids_stay_positive_after_the_last_generation_of_a_slot() {
        let mut calls = Calls::new(1);
        let slot = calls.open(1, 1).unwrap();
        calls.get(slot).id = ID_LIMIT - (2 << SLOT_BITS);
        for _ in 0..3 {
            let previous = calls.get(slot).id;
            calls.close(slot);
            calls.open(1, 1);
            let id = calls.get(slot).id;
            assert!((1..ID_LIMIT).contains(&id));
            assert_eq!((calls.find(previous), calls.find(id)), (None, Some(slot)));
        }
    }

    #[test]
    fn slots_keep_small_buffers_only() {
        let mut calls = Calls::new(2);
        let slot = calls.open(0, 1).unwrap();
        calls.get(slot).received.extend_from_slice(&[1; 100]);
        calls
            .get(slot)
            .out
            .extend_from_slice(&vec![1; KEPT_BUFFER_BYTES * 2]);
        calls.close(slot);
        calls.open(0, 3);
        assert!(calls.get(slot).received.capacity() >= 100);
        assert!(calls.get(slot).received.is_empty());
        assert_eq!(calls.get(slot).out.capacity(), 0);
    }
}
