//! Wire formats: HTTP/2, HTTP/1.1, gRPC framing, gzip, JSON and peer frames. This layer has no knowledge of calls.

pub mod body_buffer;
#[cfg(any(fuzzing, test))]
pub mod fuzz;
pub mod grpc;
pub mod gzip;
pub mod h2;
pub mod http;
pub mod http1;
pub mod json;
pub mod peer_frame;
pub mod responder;
