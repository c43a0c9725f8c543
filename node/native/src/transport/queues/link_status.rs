//! The state and the traffic of a peer link, which both Python's threads and the event loop access.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

/// A link's state as Python sees it, including its queued bytes with their framing. The epoch counts connections, so
/// that frames for an earlier connection are not sent on the next one.
#[derive(Default)]
pub struct LinkStatus {
    pub state: Mutex<LinkState>,
    /// Why the last connection attempt of an outbound link failed. Empty if its hello got a reply, and `None` until the
    /// first attempt has ended.
    pub dial_error: Mutex<Option<String>>,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
}

#[derive(Default, Clone, Copy)]
pub struct LinkState {
    pub up: bool,
    pub epoch: u64,
    pub queued: usize,
}
