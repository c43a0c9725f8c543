//! The statistics of a load. The load's thread writes them, and any thread may read them.

use super::histogram::Histogram;
use super::http2::Status;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum number of distinct errors that are tracked. Further errors are counted under the message "(other messages)".
const MAX_ERROR_KINDS: usize = 64;

/// A pair of histograms: one for the whole run, and one for the interval since a reader last reset it.
#[derive(Clone, Default)]
pub struct Measured {
    pub whole: Histogram,
    pub lately: Histogram,
}

impl Measured {
    pub fn record(&mut self, value_ns: u64) {
        self.whole.record(value_ns);
        self.lately.record(value_ns);
    }
}

#[derive(Clone, Default)]
pub struct OperationStats {
    /// Latencies of the calls that succeeded.
    pub latency: Measured,
    /// Number of calls that returned OK but did not have their intended effect.
    pub missed: u64,
    /// Number of times that a key was lost, meaning that it had no successful periodic call within `lost_after`.
    pub lost: u64,
    pub failed: u64,
    /// Total size of all responses, including their five-byte gRPC prefixes.
    pub answer_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    #[default]
    Connecting,
    Running,
    Draining,
    Ended,
}

#[derive(Default)]
pub struct Stats {
    pub phase: Phase,
    pub operations: Vec<OperationStats>,
    pub events: Measured,
    /// Error counts by (operation index, status code, message). An index equal to the number of operations denotes a
    /// stream or connection error.
    pub errors: BTreeMap<(usize, u32, String), u64>,
    pub started: u64,
    /// Number of open-loop calls that were due but could not be sent before the run ended.
    pub unsent: u64,
    pub in_flight: u64,
    pub connected: u64,
    pub ready_streams: u64,
    /// Time from the first call to the last response, or to now while the load is running.
    pub elapsed_ns: u64,
    /// Time from the first call to the last event.
    pub events_elapsed_ns: u64,
    pub events_expected: u64,
    /// The reason that the run was aborted, if it was.
    pub failure: Option<String>,
}

impl Stats {
    pub fn error(&mut self, operation: usize, status: &Status) {
        if let Some(stats) = self.operations.get_mut(operation) {
            stats.failed += 1;
        }
        let mut key = (operation, status.code, status.message.clone());
        if self.errors.len() >= MAX_ERROR_KINDS && !self.errors.contains_key(&key) {
            key.2 = "(other messages)".into();
        }
        *self.errors.entry(key).or_default() += 1;
    }
}

/// The state that a load's thread shares with the thread that started it.
#[derive(Default)]
pub struct Shared {
    pub stats: Mutex<Stats>,
    pub stop: AtomicBool,
    ended: Condvar,
}

impl Shared {
    pub fn lock(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits up to `timeout` for the load to end. Returns false on timeout.
    pub fn wait(&self, timeout: Duration) -> bool {
        let running = |stats: &mut Stats| stats.phase != Phase::Ended;
        let waited = self.ended.wait_timeout_while(self.lock(), timeout, running);
        let (stats, _) = waited.unwrap_or_else(PoisonError::into_inner);
        stats.phase == Phase::Ended
    }
}

/// A guard that marks the load as ended when dropped, so that this also happens if its thread panics.
pub struct End {
    shared: Arc<Shared>,
    pub failure: Option<String>,
}

impl End {
    pub fn new(shared: Arc<Shared>) -> Self {
        let failure = Some("the load's thread has failed".into());
        End { shared, failure }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let mut stats = self.shared.lock();
        stats.phase = Phase::Ended;
        stats.failure = self.failure.take();
        self.shared.ended.notify_all();
    }
}
