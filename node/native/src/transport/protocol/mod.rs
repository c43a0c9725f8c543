//! Wire formats: HTTP/2, HTTP/1.1, gRPC framing, gzip, JSON and peer frames. This layer has no knowledge of calls.

pub(super) mod body_buffer;
#[cfg(any(fuzzing, test))]
pub mod fuzz;
pub(super) mod grpc;
pub(super) mod gzip;
pub mod h2;
pub(super) mod http;
pub(super) mod http1;
pub(super) mod json;
pub(super) mod peer_frame;
pub(super) mod responder;
