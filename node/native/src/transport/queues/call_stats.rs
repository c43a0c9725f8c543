//! Counts the ended calls of each method by status and by duration.

use super::counters::add;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Method IDs must be below this limit.
pub const MAX_METHOD_ID: u32 = 4096;
/// Number of status codes that gRPC defines.
const STATUS_CODES: u32 = 17;
/// The status as which gRPC clients treat an undefined code.
const UNKNOWN: u32 = 2;

/// Upper bounds of the buckets of durations, which are Prometheus' defaults. One more bucket has no bound.
const BUCKET_MILLIS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The ended calls of one method.
#[derive(Default)]
struct MethodStats {
    by_status: [AtomicU64; STATUS_CODES as usize],
    by_duration: [AtomicU64; BUCKET_MILLIS.len() + 1],
    total_micros: AtomicU64,
}

/// The statuses and durations of the ended calls, by method. Only the reactor writes it.
pub struct CallStats(Box<[OnceLock<Box<MethodStats>>]>);

impl Default for CallStats {
    fn default() -> Self {
        CallStats((0..MAX_METHOD_ID).map(|_| OnceLock::new()).collect())
    }
}

impl CallStats {
    pub fn count(&self, method: u32, status: u32, duration: Duration) {
        let ended = self.0[method as usize].get_or_init(Box::default);
        let count = ended.by_status.get(status as usize);
        add(count.unwrap_or(&ended.by_status[UNKNOWN as usize]), 1);
        let micros = duration.as_micros() as u64;
        let exceeded = BUCKET_MILLIS
            .iter()
            .take_while(|millis| micros > *millis * 1000);
        add(&ended.by_duration[exceeded.count()], 1);
        add(&ended.total_micros, micros);
    }

    /// Returns (method, calls in each bucket, total seconds) for each method that has been called.
    pub fn durations(&self) -> Vec<(u32, Vec<u64>, f64)> {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        let methods = (0..).zip(self.0.iter()).filter_map(|(method, ended)| {
            let ended = ended.get()?;
            let seconds = load(&ended.total_micros) as f64 / 1e6;
            Some((
                method,
                ended.by_duration.iter().map(load).collect(),
                seconds,
            ))
        });
        methods.collect()
    }

    /// Returns (method, status, calls) for each combination that has occurred.
    pub fn each(&self) -> Vec<(u32, u32, u64)> {
        let mut found = Vec::new();
        for (method, counts) in (0..).zip(self.0.iter()) {
            let counts = counts.get().into_iter().flat_map(|ended| &ended.by_status);
            let counts = (0..).zip(counts.map(|count| count.load(Ordering::Relaxed)));
            found.extend(counts.map(|(status, calls)| (method, status, calls)));
        }
        found.retain(|(_, _, calls)| *calls > 0);
        found
    }
}
