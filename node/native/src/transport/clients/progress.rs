//! Tracks how fast a partial request arrives, which decides the order in which such requests are cancelled.

use super::calls::Call;
use std::time::{Duration, Instant};

/// Memory of an open call, including its state in nghttp2.
pub(super) const CALL_BYTES: usize = size_of::<Call>() + 512;
/// A request is stalled once it is this far behind a rate of one byte per microsecond.
const STALL_TIME: Duration = Duration::from_millis(250);
/// Requests below this size, such as probes, are cancelled last unless they stall.
const SMALL_REQUEST_BYTES: usize = 16 << 10;

/// The time up to which a request has kept up with the minimum rate. The time of its last byte would not do, because a
/// client could keep its memory by sending single bytes.
#[derive(Clone, Copy, Default)]
pub struct Progress(Option<Instant>);

impl Progress {
    pub(super) fn start(now: Instant) -> Self {
        Progress(Some(now))
    }

    /// Records `bytes` further bytes of a request, of which `held_bytes` have arrived before.
    pub fn advance(&mut self, now: Instant, held_bytes: usize, bytes: usize) {
        self.0 = Some(match self.0 {
            Some(at) if held_bytes > 0 => now.min(at + Duration::from_micros(bytes as u64)),
            _ => now,
        });
    }

    pub fn rank(self, now: Instant, bytes: usize) -> Rank {
        match self.0 {
            Some(at) if now.duration_since(at) >= STALL_TIME => Rank::Stalled(at),
            _ if bytes >= SMALL_REQUEST_BYTES => Rank::Arriving(bytes),
            at => Rank::Small(at),
        }
    }
}

/// The order in which requests are cancelled.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The request that has stalled longest comes first.
    Stalled(Instant),
    /// The request with the fewest bytes comes first. Otherwise retries could displace each request before it completes.
    Arriving(usize),
    Small(Option<Instant>),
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
