//! One client connection with its calls, admission control, responses and JSON gateway.

pub mod admission;
pub mod call_tracing;
pub mod calls;
pub mod connection;
pub mod context;
pub mod gateway;
pub mod progress;
pub mod requests;
pub mod responses;
