//! The limits and intervals of the transport, and the pseudo-headers that Python can capture.

use std::time::Duration;

/// Limits and intervals of the transport. `_engine.pyi` documents each of them.
pub struct Config {
    pub max_connections: usize,
    pub reserved_descriptors: u64,
    pub max_concurrent_streams: u32,
    pub max_calls: usize,
    pub max_message_bytes: usize,
    pub max_header_bytes: usize,
    pub max_queued_bytes_per_connection: usize,
    pub max_queued_bytes_of_streams: usize,
    pub max_partial_request_bytes: usize,
    pub max_http_body_bytes: usize,
    pub max_inbox_bytes: usize,
    pub max_inbox_events: usize,
    pub stream_queue_high_bytes: usize,
    pub max_peer_frame_bytes: usize,
    pub max_queued_bytes_per_peer: usize,
    pub keepalive_min_interval: Duration,
    /// Zero disables pings.
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    pub handshake_timeout: Duration,
    pub idle_http1_timeout: Duration,
    pub peer_backoff_min: Duration,
    pub peer_backoff_max: Duration,
    /// Lower-case names of the request headers to pass to Python.
    pub capture: Vec<Vec<u8>>,
    /// A peer frame is deferrable if its first byte is one of these (see [`super::exchange::Deferral`]).
    pub deferrable_frames: Vec<u8>,
}

/// The pseudo-header name in `Config::capture` for the common name of the client's certificate. No real header has this
/// name.
pub const COMMON_NAME: &[u8] = b":common-name";

/// The pseudo-header name in `Config::capture` that marks a gateway call from a web page of another origin.
pub const CROSS_ORIGIN: &[u8] = b":cross-origin";

/// The prefix of the pseudo-header names in `Config::capture` for the milliseconds that remain until a call's deadline.
/// The path of a method follows it, so that calls to other methods pay nothing.
pub const TIMEOUT_PREFIX: &[u8] = b":timeout";

/// The pseudo-header name in `Config::capture` for the client's address and certificate. No real header has this name.
pub const CLIENT: &[u8] = b":client";
