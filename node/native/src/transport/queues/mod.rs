//! The data that Python's threads and the event loop exchange: the inbox, the outbox, the counters and the configuration.

pub mod call_connections;
pub mod exchange;
pub mod listener_scope;
pub mod stream_backlog;
