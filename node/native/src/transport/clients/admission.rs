//! Per-connection admission control. Excess requests wait, because a rejection would only make the client resend them.
//!
//! * **Large requests.** A client may send the first [`FIRST_WINDOW_BYTES`] of each request immediately. A longer
//!   message is admitted when there is space for all of it, oldest first, so that every admitted message can complete.
//!   Without that order, a hundred concurrent puts would all stall halfway.
//! * **Further calls.** While the client has too many unread responses, its complete calls are held back. They are
//!   passed to Python once it has read enough.
//!
//! `max_queued_bytes_per_connection` is the limit, and applies to each of the two separately.

use super::calls::{KEPT_BUFFER_BYTES, Kind};
use super::context::CallHandler;
use super::progress::{CALL_BYTES, Progress};
use crate::transport::protocol::grpc;
use crate::transport::protocol::h2::{FIRST_WINDOW_BYTES, SessionOps};
use std::collections::VecDeque;

/// The admitted and the waiting requests of one connection.
#[derive(Default)]
pub struct Admission {
    /// Request bytes that have been received but not yet passed to Python.
    pub received: usize,
    /// The sum of `Call::head_bytes`.
    head_bytes: usize,
    /// Bytes reserved for large messages that have been admitted.
    reserved_bytes: usize,
    /// Ids of the calls whose message exceeds the initial window and waits for admission.
    large: VecDeque<u64>,
    /// A call was just added to `large`. Its window update should be sent immediately, before the client has to pause.
    pub(super) is_asked: bool,
    /// Ids of the complete calls that wait until the client has read its responses.
    complete: VecDeque<u64>,
}

impl Admission {
    /// Returns the memory of the connection's partial requests.
    pub fn held_bytes(&self) -> usize {
        self.received + self.head_bytes
    }
}

impl CallHandler<'_> {
    /// Counts a call as partial. Calls that stall after their headers would otherwise have no limit in bytes.
    pub(super) fn await_body(&mut self, slot: usize) {
        let call = self.context.calls.get(slot);
        call.head_bytes = CALL_BYTES + call.header_bytes;
        call.progress = Progress::start(self.context.now);
        self.connection.admission.head_bytes += call.head_bytes;
    }

    /// Removes a request from the connection's counts. The caller must empty its buffer.
    pub(super) fn release_request(&mut self, slot: usize) {
        let call = self.context.calls.get(slot);
        self.connection.admission.received -= call.received.len();
        self.connection.admission.head_bytes -= std::mem::take(&mut call.head_bytes);
        self.connection.admission.reserved_bytes -= std::mem::take(&mut call.reserved_bytes);
    }

    /// Queues a unary call for admission if its incomplete message is larger than the initial window.
    pub(super) fn reserve_request_bytes(&mut self, slot: usize) {
        let call = self.context.calls.get(slot);
        let bytes = grpc::framed_bytes(&call.received);
        if bytes > FIRST_WINDOW_BYTES as usize && !std::mem::replace(&mut call.asked, true) {
            self.connection.admission.large.push_back(call.id);
            self.connection.admission.is_asked = true;
        }
    }

    /// Passes a complete unary call to Python, or queues it if the client has too many unread responses.
    pub(super) fn complete(&mut self, slot: usize) {
        if self.connection.admission.complete.is_empty() && self.may_receive_more(1) {
            return self.deliver(slot);
        }
        let id = self.context.calls.get(slot).id;
        self.connection.admission.complete.push_back(id);
    }

    /// Admits waiting requests as far as space allows. Returns whether any window update was submitted and needs
    /// sending.
    pub(super) fn admit_waiting(&mut self, ops: &mut SessionOps) -> bool {
        let mut admitted = false;
        while let Some(id) = self.connection.admission.large.front() {
            if let Some(slot) = self.waiting(*id) {
                let call = self.context.calls.get(slot);
                let bytes = grpc::framed_bytes(&call.received);
                let reserved_bytes = self.connection.admission.reserved_bytes;
                let max = self.context.exchange.config.max_queued_bytes_per_connection;
                if reserved_bytes > 0 && reserved_bytes + bytes > max {
                    break;
                }
                call.reserved_bytes = bytes;
                call.progress = Progress::start(self.context.now);
                self.connection.admission.reserved_bytes += bytes;
                ops.grow_window(call.stream_id, bytes);
                admitted = true;
            }
            self.connection.admission.large.pop_front();
        }
        if !self.connection.admission.complete.is_empty() && self.may_receive_more(2) {
            for id in std::mem::take(&mut self.connection.admission.complete) {
                if let Some(slot) = self.waiting(id) {
                    self.deliver(slot);
                }
            }
        }
        admitted
    }

    /// Discards a call's request data and releases the space reserved for it.
    pub(super) fn drop_request(&mut self, slot: usize) {
        self.release_request(slot);
        let call = self.context.calls.get(slot);
        call.received.clear();
        // The call stays open for as long as its client does not read the response.
        call.received.shrink_to(KEPT_BUFFER_BYTES);
    }

    /// Returns whether the client's unread responses take at most 1/`part` of `max_queued_bytes_per_connection`.
    fn may_receive_more(&self, part: usize) -> bool {
        self.connection.queued
            <= self.context.exchange.config.max_queued_bytes_per_connection / part
    }

    /// Returns the slot of the waiting call `id`, or `None` if the call has ended in the meantime.
    fn waiting(&mut self, id: u64) -> Option<usize> {
        let slot = self.context.calls.find(id)?;
        matches!(self.context.calls.get(slot).kind, Kind::Unary).then_some(slot)
    }

    fn deliver(&mut self, slot: usize) {
        let metadata = self.metadata(slot);
        self.release_request(slot);
        let call = self.context.calls.get(slot);
        let (id, method) = (call.id, call.method.map_or(0, |m| m.id));
        let inbox = &mut self.context.inbox;
        let message = inbox.arena.take(&mut call.received, grpc::PREFIX_BYTES);
        call.announced = true;
        inbox.push_unary(method, id, message, metadata);
    }
}
