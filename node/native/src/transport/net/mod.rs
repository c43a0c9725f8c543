//! Sockets, TLS and timers.

pub mod failures;
pub mod socket;
pub mod stream;
pub mod timers;
pub mod tls;
