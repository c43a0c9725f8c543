//! One client connection with its calls, admission control, responses and JSON gateway.

mod admission;
pub(super) mod call_tracing;
pub(super) mod calls;
pub(super) mod connection;
pub(super) mod context;
pub(super) mod gateway;
pub(super) mod progress;
pub(super) mod requests;
mod responses;
