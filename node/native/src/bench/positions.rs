//! Calls that complete only when a stream has reached the position in their response.
//!
//! This models a client that answers reads from a cache, which a stream keeps up to date. The client asks the server
//! for the current position and waits until the stream has reported it. Meanwhile it requests reports periodically.

use super::fields::{self, Path};
use std::time::Duration;

/// The operation that waits for a stream, and the fields that hold the positions.
#[derive(Clone, Debug)]
pub struct Wait {
    pub operation: usize,
    /// The field of the operation's response that holds the position to wait for.
    pub target: Path,
    /// The fields of a stream's message that may hold its position. The first non-zero field applies.
    pub reported: Vec<Path>,
    /// The message that requests a report of the stream's position.
    pub request: Vec<u8>,
    /// The minimum time between two requests on one stream.
    pub interval: Duration,
}

/// The position of one stream, and the clients that wait for a later one.
#[derive(Default)]
pub struct Position {
    reached: u64,
    /// Pairs of a client and its target.
    waiting: Vec<(usize, u64)>,
    /// The earliest time of the next request, in nanoseconds since the run's origin.
    next_request_ns: u64,
}

impl Position {
    /// Registers a client that needs `target`. Returns false if the stream has already reached it.
    pub fn must_wait(&mut self, client: usize, target: u64) -> bool {
        let is_behind = self.reached < target;
        if is_behind {
            self.waiting.push((client, target));
        }
        is_behind
    }

    /// Reads the position from a message of the stream, and returns the clients whose wait is over.
    pub fn advance(&mut self, wait: &Wait, message: &[u8]) -> Vec<usize> {
        let mut numbers = wait.reported.iter().map(|at| fields::number(message, at));
        let reported = numbers.find(|number| *number != 0).unwrap_or(0);
        self.reached = self.reached.max(reported);
        self.waiting
            .extract_if(.., |(_, target)| *target <= self.reached)
            .map(|(client, _)| client)
            .collect()
    }

    /// Removes a client whose call has timed out. Returns whether it was waiting.
    pub fn cancel(&mut self, client: usize) -> bool {
        let before = self.waiting.len();
        self.waiting.retain(|(other, _)| *other != client);
        self.waiting.len() < before
    }

    /// Returns the time of the next request, or `None` if no client waits.
    pub fn request_due_ns(&self) -> Option<u64> {
        (!self.waiting.is_empty()).then_some(self.next_request_ns)
    }

    pub fn record_request(&mut self, wait: &Wait, now_ns: u64) {
        self.next_request_ns = now_ns + wait.interval.as_nanos() as u64;
    }
}
