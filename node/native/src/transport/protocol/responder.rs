//! The destinations of a response: an HTTP/2 session ([`SessionOps`]), or the single current response of an HTTP/1.1
//! connection.

use super::body_buffer::BodyBuffer;
use super::h2::{Header, SessionOps};
use super::http1;
use std::io::Write;

/// Maximum size of one piece of an HTTP/1.1 response body.
const PIECE_BYTES: usize = 16 << 10;

/// The response operations that HTTP/2 and HTTP/1.1 share. [`SessionOps`] documents them.
pub trait Responder {
    fn respond(&mut self, stream_id: i32, key: usize, headers: &[Header<'_>], has_body: bool);
    fn resume(&mut self, stream_id: i32);
    fn reset(&mut self, stream_id: i32, error_code: u32);
    /// Returns whether the body has HTTP/1.1 chunk framing.
    fn is_chunked(&self) -> bool {
        false
    }
    /// Makes the next `bytes` bytes of a chunked body one chunk, however many pieces carry them.
    fn begin_chunk(&mut self, _bytes: usize) {}
}

impl Responder for SessionOps {
    fn respond(&mut self, stream_id: i32, key: usize, headers: &[Header<'_>], has_body: bool) {
        SessionOps::respond(self, stream_id, key, headers, has_body);
    }
    fn resume(&mut self, stream_id: i32) {
        SessionOps::resume(self, stream_id);
    }
    fn reset(&mut self, stream_id: i32, error_code: u32) {
        SessionOps::reset(self, stream_id, error_code);
    }
}

/// A buffer for one piece of an HTTP/1.1 response body.
#[derive(Default)]
pub struct BodyPiece(Vec<u8>);

impl BodyBuffer for BodyPiece {
    fn put(&mut self, bytes: &[u8]) -> usize {
        let n = bytes.len().min(PIECE_BYTES - self.0.len());
        self.0.extend_from_slice(&bytes[..n]);
        n
    }
}

/// The state of an HTTP/1.1 response.
#[derive(Default)]
pub struct Http1Response {
    /// The connection stays open after this response.
    pub keep_alive: bool,
    /// The client supports chunked bodies, because it uses HTTP/1.1 and not 1.0.
    pub takes_chunks: bool,
    /// The response head has been written, so the body may follow.
    pub has_begun: bool,
    /// The response cannot be completed. The connection must be closed, so that the response does not appear complete.
    pub is_broken: bool,
    pub has_body: bool,
    in_chunks: bool,
    /// Bytes of the current chunk that are announced but not yet in `text`.
    chunk_bytes_left: usize,
    /// Serialized bytes that are ready to be sent.
    pub text: Vec<u8>,
}

impl Responder for Http1Response {
    fn respond(&mut self, _: i32, _: usize, headers: &[Header<'_>], has_body: bool) {
        let text = &mut self.text;
        let mut has_length = false;
        // Writing to a Vec cannot fail.
        for header in headers {
            let (name, value) = (header.name(), header.value());
            if name == b":status" {
                let status = String::from_utf8_lossy(value);
                let reason = http1::reason(status.parse().unwrap_or_default());
                let _ = write!(text, "HTTP/1.1 {status} {reason}\r\n");
                continue;
            }
            has_length |= name == b"content-length";
            http1::write_name(text, name);
            text.extend_from_slice(b": ");
            text.extend_from_slice(value);
            text.extend_from_slice(b"\r\n");
        }
        self.in_chunks = has_body && !has_length && self.takes_chunks;
        if self.in_chunks {
            text.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        } else if !has_length && has_body {
            self.keep_alive = false; // closing the connection marks the end of the body
        } else if !has_length {
            text.extend_from_slice(b"Content-Length: 0\r\n");
        }
        if !self.keep_alive {
            text.extend_from_slice(b"Connection: close\r\n");
        }
        text.extend_from_slice(b"\r\n");
        self.has_begun = true;
        self.has_body = has_body;
    }
    fn resume(&mut self, _: i32) {} // the body is polled at the end of each round anyway
    fn reset(&mut self, _: i32, _: u32) {
        self.is_broken = true;
    }
    fn is_chunked(&self) -> bool {
        self.in_chunks
    }
    fn begin_chunk(&mut self, bytes: usize) {
        if self.in_chunks && bytes > 0 {
            let _ = write!(self.text, "{bytes:x}\r\n");
            self.chunk_bytes_left = bytes;
        }
    }
}

impl Http1Response {
    /// Prepares for the response to a new request.
    pub fn expect(&mut self, keep_alive: bool, takes_chunks: bool) {
        self.keep_alive = keep_alive;
        self.takes_chunks = takes_chunks;
        self.has_begun = false;
    }

    /// Moves `piece` to the output, with chunk framing if needed. `ends` marks the last piece of the body.
    pub fn send(&mut self, piece: &mut BodyPiece, ends: bool) {
        let size = piece.0.len();
        if self.chunk_bytes_left == 0 {
            self.begin_chunk(size);
        }
        self.text.append(&mut piece.0);
        if self.in_chunks && size > 0 {
            self.chunk_bytes_left -= size;
            if self.chunk_bytes_left == 0 {
                self.text.extend_from_slice(b"\r\n");
            }
        }
        if self.in_chunks && ends {
            self.text.extend_from_slice(b"0\r\n\r\n");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent_text(takes_chunks: bool, headers: &[Header<'_>], pieces: &[&[u8]]) -> (String, bool) {
        let mut answer = Http1Response::default();
        answer.expect(true, takes_chunks);
        answer.respond(0, 0, headers, !pieces.is_empty());
        for bytes in pieces {
            answer.send(&mut BodyPiece(bytes.to_vec()), false);
        }
        answer.send(&mut BodyPiece::default(), true);
        (String::from_utf8(answer.text).unwrap(), answer.keep_alive)
    }

    #[test]
    fn bodies_of_known_and_of_unknown_length() {
        let ok = Header::fixed(b":status", b"200");
        let length = Header::fixed(b"content-length", b"2");
        let pieces: &[&[u8]] = &[b"a", b"b"];
        let whole = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab";
        assert_eq!(sent_text(true, &[ok, length], pieces), (whole.into(), true));
        let chunks =
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n";
        assert_eq!(sent_text(true, &[ok], pieces), (chunks.into(), true));
        let rest = "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nab";
        assert_eq!(sent_text(false, &[ok], pieces), (rest.into(), false));
        let empty = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
        assert_eq!(sent_text(true, &[ok], &[]), (empty.into(), true));
    }

    #[test]
    fn a_piece_has_its_bound() {
        let mut piece = BodyPiece::default();
        assert_eq!(piece.put(&[0; PIECE_BYTES + 5]), PIECE_BYTES);
        assert_eq!(piece.put(b"a"), 0);
    }
}
