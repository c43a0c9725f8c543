//! Locking that survives a panic in another thread.

use std::sync::{Mutex, MutexGuard};

/// Locks `mutex` and ignores poisoning. A poisoned lock means that a thread panicked, but the protected data are plain
/// queues that remain usable.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner())
}
