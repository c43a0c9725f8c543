//! One memory budget for the output that clients have not received yet (`max_send_buffer_bytes`).
//!
//! That output is in the connections' write buffers and in the kernel's socket buffers, which cgroup v2 charges to the
//! container. Only a system call for each socket reveals the kernel's part. The reactor therefore measures only when
//! the output since the last measurement may have exceeded the budget. It then resets the connections whose clients
//! have received nothing for the longest time.
//!
//! The connection with the latest progress may exceed the budget. One fast reader can have megabytes in flight, up to
//! the kernel's `tcp_wmem`. That is no reason to reset that connection or all others.

use super::event_loop::{Connection, Reactor};
use crate::transport::queues::counters::add;
use std::sync::atomic::Ordering;

/// The unsent data at which a socket accepts no more (`TCP_NOTSENT_LOWAT`). Data in flight does not count, so the
/// throughput stays the same. A client that stops reading would otherwise hold megabytes.
pub(super) const MAX_UNSENT_BYTES: u32 = 128 << 10;

impl Reactor {
    /// Resets connections if the budget is exceeded. It frees an eighth of the budget, so that measurements are rare.
    pub(super) fn limit_send_buffers(&mut self) {
        let counters = &self.context.exchange.counters;
        let max_bytes = counters.max_send_buffer_bytes.load(Ordering::Relaxed) as usize;
        if max_bytes == 0 || self.context.send_buffer_bound_bytes <= max_bytes {
            return;
        }
        let mut holders = Vec::new();
        for (token, slot) in &mut self.connections {
            if let Connection::Client(client) = &mut slot.connection
                && let (bytes @ 1.., received_at) = client.socket().measure_send_buffers()
            {
                holders.push((received_at, token, bytes));
            }
        }
        holders.sort_unstable();
        let latest_bytes = holders.pop().map_or(0, |(_, _, bytes)| bytes);
        let mut total_bytes: usize = holders.iter().map(|(_, _, bytes)| bytes).sum();
        total_bytes += latest_bytes.min(max_bytes / 8);
        for (_, token, bytes) in holders {
            if total_bytes <= max_bytes - max_bytes / 8 {
                break;
            }
            if let Connection::Client(client) = &mut self.connections[token].connection {
                client.socket().reset_on_close();
            }
            self.close(token);
            add(&self.context.exchange.counters.stalled_connections_reset, 1);
            total_bytes -= bytes;
        }
        self.context.send_buffer_bound_bytes = total_bytes;
    }
}
