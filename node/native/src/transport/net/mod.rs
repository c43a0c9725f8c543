//! Sockets, TLS and timers.

pub(super) mod failures;
mod send_queue;
pub mod socket;
pub mod stream;
pub(super) mod timers;
pub mod tls;
