//! Round-robin order for the response bodies of one connection.
//!
//! nghttp2 always serves the oldest stream that has data. A put's response or a keep-alive would therefore wait for
//! every earlier range, snapshot or watch replay on its connection. To prevent that, a stream that has sent a frame
//! is deferred until the round is over. A round covers the streams that were open when it began.
//!
//! nghttp2's incremental priorities are no substitute. They put each new stream ahead of all streams that have
//! already sent data, so a constant backlog of unary responses would starve a watch.

use std::collections::BTreeSet;

#[derive(Default)]
pub struct Round {
    /// Streams that have sent a frame in this round. Empty if no round is in progress.
    served: BTreeSet<i32>,
    /// The newest stream of the connection when the round began.
    last_stream_id: i32,
    /// Whether nghttp2 has reached a stream after `last_stream_id`.
    is_over: bool,
}

impl Round {
    /// Returns whether the stream that nghttp2 has selected may send a frame.
    pub fn admit(&mut self, stream_id: i32) -> bool {
        self.is_over |= self.is_in_progress() && stream_id > self.last_stream_id;
        !self.served.contains(&stream_id)
    }

    /// Records that a stream has sent a frame, and begins a round if none is in progress.
    pub fn mark_served(&mut self, stream_id: i32, newest_stream_id: i32) {
        if !self.is_in_progress() {
            self.last_stream_id = newest_stream_id;
        }
        self.served.insert(stream_id);
    }

    pub fn is_in_progress(&self) -> bool {
        !self.served.is_empty()
    }

    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// Finishes the round, and returns the streams to resume.
    pub fn finish(&mut self) -> BTreeSet<i32> {
        std::mem::take(self).served
    }
}
