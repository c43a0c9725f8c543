//! Records the connection of each call, so that Python can share the member's capacity between connections.
//!
//! Python asks only when calls have to wait, so a batch does not carry this information. The reactor writes the table
//! and any thread may read it. The table is indexed by slot, so a call that has ended may be attributed to the
//! connection that reuses its slot. That is harmless, because the result is used only for scheduling.

use super::call_id::{MAX_SLOTS, slot_of};
use crate::locks::lock;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};

/// Number of slots in a page. A page is allocated when its first slot is used.
const PAGE_SLOTS: usize = 1 << 14;
/// The connection number of a call that did not come from a client.
const NO_CONNECTION: u32 = 0;
/// Unsent responses of a connection below this size are not recorded, so that small responses take no lock.
const MIN_UNSENT_BYTES: usize = 64 << 10;

/// The connection number of each call slot, and the unsent responses of each connection.
pub struct CallConnections {
    pages: Vec<OnceLock<Box<[AtomicU32]>>>,
    pub unsent_bytes: Mutex<HashMap<u32, usize>>,
}

impl Default for CallConnections {
    fn default() -> Self {
        let pages = (0..MAX_SLOTS / PAGE_SLOTS).map(|_| OnceLock::new());
        CallConnections {
            pages: pages.collect(),
            unsent_bytes: Mutex::default(),
        }
    }
}

impl CallConnections {
    /// Records that the call in `slot` belongs to the connection with this token.
    pub fn set(&self, slot: usize, token: usize) {
        let new_page = || (0..PAGE_SLOTS).map(|_| AtomicU32::default()).collect();
        let page = self.pages[slot / PAGE_SLOTS].get_or_init(new_page);
        page[slot % PAGE_SLOTS].store((token as u32).wrapping_add(1), Relaxed);
    }

    /// Records a change in the size of the unsent responses of the connection with this token.
    #[inline]
    pub fn set_unsent(&self, token: usize, bytes_before: usize, bytes: usize) {
        let connection = (token as u32).wrapping_add(1);
        if bytes >= MIN_UNSENT_BYTES {
            lock(&self.unsent_bytes).insert(connection, bytes);
        } else if bytes_before >= MIN_UNSENT_BYTES {
            lock(&self.unsent_bytes).remove(&connection);
        }
    }

    fn connection(&self, call: i64) -> u32 {
        if call <= 0 {
            return NO_CONNECTION;
        }
        let slot = slot_of(call as u64);
        let page = self.pages[slot / PAGE_SLOTS].get();
        page.map_or(NO_CONNECTION, |page| page[slot % PAGE_SLOTS].load(Relaxed))
    }

    /// Splits `calls` into runs of consecutive calls on one connection. Returns each run's connection and length.
    pub fn runs(&self, calls: &[i64]) -> Vec<(u32, usize)> {
        let mut runs: Vec<(u32, usize)> = Vec::new();
        for call in calls {
            let connection = self.connection(*call);
            match runs.last_mut() {
                Some((last, length)) if *last == connection => *length += 1,
                _ => runs.push((connection, 1)),
            }
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_calls_of_a_connection_form_a_run() {
        let call_connections = CallConnections::default();
        for (slot, token) in [(1, 7), (2, 7), (3, 0), (PAGE_SLOTS + 1, 7)] {
            call_connections.set(slot, token);
        }
        let calls = [1, 2, 3, PAGE_SLOTS as i64 + 1, -1, 5 * PAGE_SLOTS as i64];
        assert_eq!(
            call_connections.runs(&calls),
            [(8, 2), (1, 1), (8, 1), (0, 2)]
        );
    }
}
