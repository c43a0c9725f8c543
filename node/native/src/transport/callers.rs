//! Records the connection of each call, so that Python can share the member's capacity between connections.
//!
//! Python asks only when calls have to wait, so a batch does not carry this information. The reactor writes the table
//! and any thread may read it. The table is indexed by slot, so a call that has ended may be attributed to the
//! connection that reuses its slot. That is harmless, because the result is used only for scheduling.

use super::calls::{slot_of, MAX_SLOTS};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::OnceLock;

/// Number of slots in a page. A page is allocated when its first slot is used.
const PAGE_SLOTS: usize = 1 << 14;
/// The connection number of a call that did not come from a client.
const NO_CONNECTION: u32 = 0;

/// The connection number of each call slot.
pub struct Callers {
    pages: Vec<OnceLock<Box<[AtomicU32]>>>,
}

impl Default for Callers {
    fn default() -> Self {
        let pages = (0..MAX_SLOTS / PAGE_SLOTS).map(|_| OnceLock::new());
        Callers {
            pages: pages.collect(),
        }
    }
}

impl Callers {
    /// Records that the call in `slot` belongs to the connection with this token.
    pub fn set(&self, slot: usize, token: usize) {
        let new_page = || (0..PAGE_SLOTS).map(|_| AtomicU32::default()).collect();
        let page = self.pages[slot / PAGE_SLOTS].get_or_init(new_page);
        page[slot % PAGE_SLOTS].store((token as u32).wrapping_add(1), Relaxed);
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
        let callers = Callers::default();
        for (slot, token) in [(1, 7), (2, 7), (3, 0), (PAGE_SLOTS + 1, 7)] {
            callers.set(slot, token);
        }
        let calls = [1, 2, 3, PAGE_SLOTS as i64 + 1, -1, 5 * PAGE_SLOTS as i64];
        assert_eq!(callers.runs(&calls), [(8, 2), (1, 1), (8, 1), (0, 2)]);
    }
}
