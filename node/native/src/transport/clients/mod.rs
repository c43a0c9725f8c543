//! One client connection with its calls, admission control, responses and JSON gateway.
//!
//! [`connection`] reads and writes the socket. [`requests`] interprets its streams as calls, and [`gateway`] does the
//! same for JSON requests. [`calls`] stores the calls, [`admission`] decides which of them wait, and [`responses`]
//! completes them. [`call_tracing`] reports the end of slow and audited calls.

mod admission;
pub(super) mod call_tracing;
pub(super) mod calls;
pub(super) mod connection;
pub(super) mod context;
pub(super) mod gateway;
pub(super) mod progress;
pub(super) mod requests;
mod responses;
