//! The data that Python's threads and the event loop exchange.
//!
//! [`exchange`] holds the [`inbox`], the [`outbox`], the [`counters`] and the [`config`], and wakes the other side.

mod call_connections;
pub(super) mod call_id;
pub(super) mod call_stats;
pub(super) mod config;
pub(super) mod counters;
pub(super) mod exchange;
pub(super) mod inbox;
pub(super) mod link_status;
pub(super) mod listener_scope;
pub(super) mod message;
pub(super) mod outbox;
pub(super) mod stream_backlog;
