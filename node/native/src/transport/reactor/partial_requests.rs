//! One memory budget for the partial requests of all clients (`max_partial_request_bytes`).
//!
//! A request is partial from its first byte until it is passed to Python, so its caller is not authenticated yet.
//! Nothing waits for this budget, because stalled clients could then block all others. The reactor instead checks it
//! after each read, and cancels requests in the order of [`Rank`]. A request that arrives in one read is never counted,
//! and neither are peers.

use super::event_loop::{Conn, Reactor};
use crate::transport::clients::calls::Call;
use crate::transport::protocol::grpc::status;
use crate::transport::queues::exchange::add;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Memory of an open call, including its state in nghttp2.
pub const CALL_BYTES: usize = size_of::<Call>() + 512;
/// A request is stalled once it is this far behind a rate of one byte per microsecond.
const STALL_TIME: Duration = Duration::from_millis(250);
/// Requests below this size, such as probes, are cancelled last unless they stall.
const SMALL_REQUEST_BYTES: usize = 16 << 10;
const CANCELLED_TEXT: &str =
    "raftkv: too many partially sent requests on this member; the request was not executed and can be retried";

/// The time up to which a request has kept up with the minimum rate. The time of its last byte would not do, because a
/// client could keep its memory by sending single bytes.
#[derive(Clone, Copy, Default)]
pub struct Progress(Option<Instant>);

impl Progress {
    pub fn start(now: Instant) -> Self {
        Progress(Some(now))
    }

    /// Records `bytes` further bytes of a request, of which `held_bytes` have arrived before.
    pub fn advance(&mut self, now: Instant, held_bytes: usize, bytes: usize) {
        self.0 = Some(match self.0 {
            Some(at) if held_bytes > 0 => now.min(at + Duration::from_micros(bytes as u64)),
            _ => now,
        });
    }

    fn rank(self, now: Instant, bytes: usize) -> Rank {
        match self.0 {
            Some(at) if now.duration_since(at) >= STALL_TIME => Rank::Stalled(at),
            _ if bytes >= SMALL_REQUEST_BYTES => Rank::Arriving(bytes),
            at => Rank::Small(at),
        }
    }
}

/// The order in which requests are cancelled.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The request that has stalled longest comes first.
    Stalled(Instant),
    /// The request with the fewest bytes comes first. Otherwise retries could displace each request before it completes.
    Arriving(usize),
    Small(Option<Instant>),
}

impl Reactor {
    /// Updates the total with the bytes that a connection holds now.
    pub(super) fn count_partial_bytes(&mut self, token: usize) {
        if let Some(Conn::Client(client)) = self.conns.get_mut(token).map(|slot| &mut slot.conn) {
            let held = client.state.intake.held_bytes() + client.unparsed().0;
            let counted = std::mem::replace(&mut client.counted_bytes, held);
            if held != counted {
                let total = (self.partial_bytes() + held - counted) as u64;
                let gauge = &self.w.shared.counters.partial_request_bytes;
                gauge.store(total, Ordering::Relaxed);
            }
        }
    }

    fn partial_bytes(&self) -> usize {
        let gauge = &self.w.shared.counters.partial_request_bytes;
        gauge.load(Ordering::Relaxed) as usize
    }

    /// Cancels requests if the budget is exceeded. It frees an eighth of the budget, so that the scan is rare.
    pub(super) fn limit_partial_bytes(&mut self) {
        let max_bytes = self.w.shared.config.max_partial_request_bytes;
        if self.partial_bytes() <= max_bytes {
            return;
        }
        for (_, token, call) in self.ranked_requests() {
            if self.partial_bytes() <= max_bytes - max_bytes / 8 {
                break;
            }
            add(&self.w.shared.counters.partial_requests_cancelled, 1);
            match call {
                Some(id) => self.with_call(id, |server, ops, slot| {
                    server.refuse(ops, slot, status::RESOURCE_EXHAUSTED, 429, CANCELLED_TEXT)
                }),
                None => self.close(token), // HTTP/1.1 cannot cancel a request in any other way.
            }
            self.count_partial_bytes(token);
        }
    }

    /// Returns the partial requests in order, each with its connection and, for HTTP/2, its call id.
    fn ranked_requests(&mut self) -> Vec<(Rank, usize, Option<u64>)> {
        let (now, mut requests) = (self.w.now, Vec::new());
        for (token, slot) in &self.conns {
            let Conn::Client(client) = &slot.conn else {
                continue;
            };
            if let (bytes @ 1.., progress) = client.unparsed() {
                requests.push((progress.rank(now, bytes), token, None));
            }
            for slot in &client.state.calls {
                let call = self.w.calls.get(*slot as usize);
                if let bytes @ 1.. = call.received.len() + call.head_bytes {
                    requests.push((call.progress.rank(now, bytes), token, Some(call.id)));
                }
            }
        }
        requests.sort_unstable();
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_bytes_do_not_count_as_progress() {
        let start = Instant::now();
        let (mut slow, mut fast) = (Progress::start(start), Progress::start(start));
        let now = start + Duration::from_secs(1);
        slow.advance(now, 1 << 20, 1);
        fast.advance(now, 1 << 20, 1 << 20);
        assert!(matches!(slow.rank(now, 1 << 20), Rank::Stalled(_)));
        assert_eq!(fast.rank(now, 2 << 20), Rank::Arriving(2 << 20));
    }

    #[test]
    fn stalled_requests_are_cancelled_first_and_small_ones_last() {
        let start = Instant::now();
        let now = start + 4 * STALL_TIME;
        let ranks = [
            Progress::start(start).rank(now, 100),
            Progress::start(start + STALL_TIME).rank(now, 1 << 20),
            Progress::start(now).rank(now, 1 << 18),
            Progress::start(now).rank(now, 1 << 20),
            Progress::start(now).rank(now, 100),
        ];
        assert!(ranks.is_sorted());
    }
}
