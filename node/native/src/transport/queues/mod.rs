//! The data that Python's threads and the event loop exchange: the inbox, the outbox, the counters and the configuration.

pub mod call_connections;
pub mod call_id;
pub mod call_stats;
pub mod config;
pub mod counters;
pub mod exchange;
pub mod inbox;
pub mod link_status;
pub mod listener_scope;
pub mod message;
pub mod outbox;
pub mod stream_backlog;
