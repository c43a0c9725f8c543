//! The storage of message bytes in the inbox and the outbox.
//!
//! Each batch has one arena, so a message needs no allocation. Large messages keep the buffer in which they arrived.

use crate::transport::protocol::grpc;

/// Messages of at least this size keep their own buffer instead of being copied to the arena.
const LARGE_MESSAGE_BYTES: usize = 32 << 10;
/// Outgoing messages of at least this size get their own buffer, which avoids a second copy when they are sent.
const FRAMED_MESSAGE_BYTES: usize = 4 << 10;
/// An arena that grew beyond this in a burst is freed after use instead of being kept.
const KEPT_ARENA_BYTES: usize = 4 << 20;

/// The bytes of one message, stored in its batch's arena or in a separate buffer.
///
/// `Framed` includes the gRPC prefix, so that a large response is sent from the buffer it was first copied to. `Part`
/// is one piece of a message, and the first piece includes the prefix.
pub enum Message {
    Arena { start: usize, len: usize },
    Owned { buf: Vec<u8>, start: usize },
    Framed(Vec<u8>),
    Part(Vec<u8>),
}

impl Message {
    /// Copies the parts of a message for a client to a buffer of its own, after the gRPC prefix.
    pub fn framed(parts: &[&[u8]]) -> Message {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut buf = Vec::with_capacity(grpc::PREFIX_BYTES + len);
        buf.extend_from_slice(&grpc::prefix(len));
        for part in parts {
            buf.extend_from_slice(part);
        }
        Message::Framed(buf)
    }
    pub fn len(&self) -> usize {
        match self {
            Message::Arena { len, .. } => *len,
            Message::Owned { buf, start } => buf.len() - start,
            Message::Framed(buf) => buf.len() - grpc::PREFIX_BYTES,
            Message::Part(buf) => buf.len(),
        }
    }
    pub fn bytes<'a>(&'a self, arena: &'a Arena) -> &'a [u8] {
        match self {
            Message::Arena { start, len } => &arena.0[*start..start + len],
            Message::Owned { buf, start } => &buf[*start..],
            Message::Framed(buf) => &buf[grpc::PREFIX_BYTES..],
            Message::Part(buf) => buf,
        }
    }
    pub(super) fn shift(&mut self, by: usize) {
        if let Message::Arena { start, .. } = self {
            *start += by;
        }
    }
}

/// The concatenated bytes of a batch's messages.
#[derive(Default)]
pub struct Arena(Vec<u8>);

impl Arena {
    pub fn put(&mut self, bytes: &[u8]) -> Message {
        if bytes.len() >= LARGE_MESSAGE_BYTES {
            let buf = bytes.to_vec();
            return Message::Owned { buf, start: 0 };
        }
        let start = self.0.len();
        self.0.extend_from_slice(bytes);
        Message::Arena {
            start,
            len: bytes.len(),
        }
    }
    /// Stores a message that will be sent to a client. A large message gets its own buffer, with the gRPC prefix.
    pub fn put_framed(&mut self, bytes: &[u8]) -> Message {
        if bytes.len() < FRAMED_MESSAGE_BYTES {
            return self.put(bytes);
        }
        Message::framed(&[bytes])
    }
    /// Stores `buf[start..]` as a message, and leaves `buf` empty. A large message takes over the buffer instead of
    /// being copied.
    pub fn take(&mut self, buf: &mut Vec<u8>, start: usize) -> Message {
        if buf.len() - start >= LARGE_MESSAGE_BYTES {
            let buf = std::mem::take(buf);
            return Message::Owned { buf, start };
        }
        let message = self.put(&buf[start..]);
        buf.clear();
        message
    }
    /// Copies all bytes of `other` to the end. Returns the offset by which the messages of `other` must be shifted.
    pub fn append(&mut self, other: &Arena) -> usize {
        let base = self.0.len();
        self.0.extend_from_slice(&other.0);
        base
    }
    pub fn clear(&mut self) {
        self.0.clear();
        if self.0.capacity() > KEPT_ARENA_BYTES {
            self.0 = Vec::new();
        }
    }
}
