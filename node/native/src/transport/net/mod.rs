//! Sockets, TLS and timers.

pub(super) mod failures;
pub mod socket;
pub mod stream;
pub(super) mod timers;
pub mod tls;
