//! The interface through which a response body is written, for both HTTP versions.

/// A destination for body bytes. `put` accepts as many bytes as fit, and returns their number.
pub trait BodyBuffer {
    fn put(&mut self, bytes: &[u8]) -> usize;
}
