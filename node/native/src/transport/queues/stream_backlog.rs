//! Backpressure for streams: tracks the bytes queued on each stream, and how many more it may queue.
//!
//! `stream_send` returns the queue size to its caller. Once a stream has used up its share, the caller sends nothing
//! more on it until a drained event arrives. A stream's share is half of the free space on its connection or half of
//! the free space overall, whichever is less. Streams whose clients have stopped reading therefore always leave space
//! for the others, however many they are. Each stream waits only for its own client, so a stalled client never blocks
//! one that reads.

use super::config::Config;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};

/// Minimum share of a stream. A stream with fewer queued bytes never waits, whatever the others have queued.
const MIN_SHARE_BYTES: i64 = 16 << 10;

/// Counts the bytes queued on one stream, including their framing.
pub struct StreamBacklog {
    queued: AtomicI64,
    /// The sender waits until fewer than this many bytes are queued. 0 if it is not waiting.
    awaited: AtomicI64,
    /// Bytes that have left the queue but are still in memory as JSON text.
    held: AtomicI64,
    /// Bytes queued on all streams of this connection. `all` counts those of all connections.
    connection: Arc<AtomicI64>,
    all: Arc<AtomicI64>,
}

impl StreamBacklog {
    pub fn new(connection: &Arc<AtomicI64>, all: &Arc<AtomicI64>) -> Self {
        StreamBacklog {
            queued: AtomicI64::new(0),
            awaited: AtomicI64::new(0),
            held: AtomicI64::new(0),
            connection: connection.clone(),
            all: all.clone(),
        }
    }

    /// Counts `bytes` that are about to be queued, and returns the value for `stream_send` to report.
    ///
    /// That value is the stream's queue size. It is raised to at least `max_queued_bytes_per_connection` if the stream
    /// has used up its share, which signals the sender to wait.
    pub fn add(&self, bytes: usize, config: &Config) -> i64 {
        let bytes = bytes as i64;
        let queued = self.queued.fetch_add(bytes, SeqCst) + bytes;
        let connection = self.connection.fetch_add(bytes, SeqCst) + bytes;
        let all = self.all.fetch_add(bytes, SeqCst) + bytes;
        let most = config.max_queued_bytes_per_connection as i64;
        let free = (most - connection).min(config.max_queued_bytes_of_streams as i64 - all);
        let share = (free / 2).max(MIN_SHARE_BYTES);
        let high = (config.stream_queue_high_bytes as i64).min(share);
        if queued >= high {
            self.awaited.store((high / 2).max(1), SeqCst);
        }
        match queued >= share {
            true => queued.max(most),
            false => queued,
        }
    }

    /// Subtracts `bytes` that were sent. Returns true if the queue has drained to the level that the sender waits for.
    pub fn sent(&self, bytes: usize) -> bool {
        let bytes = bytes as i64;
        self.connection.fetch_sub(bytes, SeqCst);
        self.all.fetch_sub(bytes, SeqCst);
        let left = self.queued.fetch_sub(bytes, SeqCst) - bytes;
        left < self.awaited.load(SeqCst) && self.awaited.swap(0, SeqCst) > 0
    }

    /// Sets the size of the stream's JSON text. It counts only towards the total of all streams, because the sender must
    /// not wait for text that is sent only after the rest of its message.
    pub fn hold(&self, bytes: usize) {
        let before = self.held.swap(bytes as i64, SeqCst);
        self.all.fetch_add(bytes as i64 - before, SeqCst);
    }

    /// Removes the remaining bytes of a closed stream from all counters.
    pub fn forget(&self) {
        self.hold(0);
        let left = self.queued.swap(0, SeqCst);
        self.connection.fetch_sub(left, SeqCst);
        self.all.fetch_sub(left, SeqCst);
    }
}
