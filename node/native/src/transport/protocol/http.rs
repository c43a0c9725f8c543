//! The requests and responses of plain HTTP, independent of the HTTP version.

use std::time::Duration;

/// Captured request headers in the configured order. `None` if there are none.
pub type Metadata = Option<Box<[Option<Vec<u8>>]>>;

/// A plain HTTP request, received over any HTTP version.
#[derive(Default)]
pub struct HttpRequest {
    pub method: String,
    pub path: String,
    pub body: Vec<u8>,
    pub metadata: Metadata,
    /// The client's timeout, if it specified one.
    pub timeout: Option<Duration>,
    /// The client uses HTTP/1.1 or later, so the response may be chunked.
    pub takes_chunks: bool,
}

pub struct HttpReply {
    pub status: u16,
    pub content_type: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}
