//! The byte-level parts of gRPC over HTTP/2: message framing, timeouts and status messages.
//!
//! A message consists of one flags byte (bit 0: compressed), a four-byte big-endian length, and the payload. A call
//! ends with the trailers `grpc-status` and `grpc-message` (percent-encoded UTF-8).

use std::time::Duration;

pub const PREFIX_BYTES: usize = 5;
/// Maximum message length that the prefix can express.
pub const MAX_MESSAGE_BYTES: usize = u32::MAX as usize;

/// The gRPC status codes that the engine itself returns.
pub mod status {
    pub const CANCELLED: u32 = 1;
    pub const INVALID_ARGUMENT: u32 = 3;
    pub const DEADLINE_EXCEEDED: u32 = 4;
    pub const NOT_FOUND: u32 = 5;
    pub const PERMISSION_DENIED: u32 = 7;
    pub const RESOURCE_EXHAUSTED: u32 = 8;
    pub const UNIMPLEMENTED: u32 = 12;
    pub const INTERNAL: u32 = 13;
    pub const UNAVAILABLE: u32 = 14;
    pub const UNAUTHENTICATED: u32 = 16;
}

/// The result of parsing the message at the start of a buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum FirstMessage {
    Incomplete,
    /// A complete message with this many bytes after the prefix.
    Message(usize),
    /// A complete, compressed message with this many bytes after the prefix.
    Compressed(usize),
    /// The prefix declares this length, which exceeds the limit.
    TooLarge(usize),
    /// The flags byte is neither 0 nor 1.
    BadFlags(u8),
}

/// Parses the message at the start of `buf`. The size limit is checked as soon as the prefix has arrived.
pub fn first_message(buf: &[u8], max_message_bytes: usize) -> FirstMessage {
    let Some((prefix, rest)) = buf.split_first_chunk::<PREFIX_BYTES>() else {
        return FirstMessage::Incomplete;
    };
    let [flags, len @ ..] = *prefix;
    let len = u32::from_be_bytes(len) as usize;
    match flags {
        0 | 1 if len > max_message_bytes => FirstMessage::TooLarge(len),
        0 | 1 if rest.len() < len => FirstMessage::Incomplete,
        0 => FirstMessage::Message(len),
        1 => FirstMessage::Compressed(len),
        other => FirstMessage::BadFlags(other),
    }
}

/// Returns the error text for a message that exceeds the size limit.
pub fn too_large(len: usize, max: usize) -> String {
    format!("grpc: received message larger than max ({len} vs. {max})")
}

/// Returns the prefix for an uncompressed message of `len` bytes.
pub fn prefix(len: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = (len as u32).to_be_bytes();
    [0, a, b, c, d]
}

/// Returns the size, including the prefix, of the message that starts with `first`. Returns 0 if the prefix is
/// incomplete.
pub fn framed_bytes(first: &[u8]) -> usize {
    match first {
        [_, a, b, c, d, ..] => PREFIX_BYTES + u32::from_be_bytes([*a, *b, *c, *d]) as usize,
        _ => 0,
    }
}

/// Parses a `grpc-timeout` value: at most eight digits and a unit. Returns `None` if it is malformed, in which case the
/// call has no deadline.
pub fn timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let n = digits
        .iter()
        .fold(0u64, |n, d| n * 10 + u64::from(d - b'0'));
    Some(match unit {
        b'H' => Duration::from_hours(n),
        b'M' => Duration::from_mins(n),
        b'S' => Duration::from_secs(n),
        b'm' => Duration::from_millis(n),
        b'u' => Duration::from_micros(n),
        b'n' => Duration::from_nanos(n),
        _ => return None,
    })
}

/// Encodes `text` for `grpc-message`. The percent sign and all bytes outside printable ASCII become %XX.
pub fn percent_encode(text: &str) -> Vec<u8> {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    let mut out = Vec::with_capacity(text.len());
    for &b in text.as_bytes() {
        if (0x20..=0x7e).contains(&b) && b != b'%' {
            out.push(b);
        } else {
            out.extend_from_slice(&[b'%', HEX[usize::from(b >> 4)], HEX[usize::from(b & 15)]]);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fronts() {
        assert_eq!(first_message(b"", 10), FirstMessage::Incomplete);
        assert_eq!(first_message(b"\0\0\0\0", 10), FirstMessage::Incomplete);
        assert_eq!(first_message(b"\0\0\0\0\0", 10), FirstMessage::Message(0));
        assert_eq!(
            first_message(b"\0\0\0\0\x03ab", 10),
            FirstMessage::Incomplete
        );
        assert_eq!(
            first_message(b"\0\0\0\0\x03abcd", 10),
            FirstMessage::Message(3)
        );
        assert_eq!(
            first_message(b"\0\0\0\0\x0b", 10),
            FirstMessage::TooLarge(11)
        );
        assert_eq!(
            first_message(b"\0\xff\xff\xff\xff", 10),
            FirstMessage::TooLarge(0xffff_ffff)
        );
        assert_eq!(
            first_message(b"\x01\0\0\0\x03ab", 10),
            FirstMessage::Incomplete
        );
        assert_eq!(
            first_message(b"\x01\0\0\0\x03abc", 10),
            FirstMessage::Compressed(3)
        );
        assert_eq!(
            first_message(b"\x01\0\0\0\x0b", 10),
            FirstMessage::TooLarge(11)
        );
        assert_eq!(
            first_message(b"\x02\0\0\0\x03", 10),
            FirstMessage::BadFlags(2)
        );
        assert_eq!(prefix(258), [0, 0, 0, 1, 2]);
    }

    #[test]
    fn timeouts() {
        assert_eq!(timeout(b"5S"), Some(Duration::from_secs(5)));
        assert_eq!(timeout(b"250m"), Some(Duration::from_millis(250)));
        assert_eq!(
            timeout(b"99999999H"),
            Some(Duration::from_secs(99_999_999 * 3600))
        );
        assert_eq!(timeout(b"17u"), Some(Duration::from_micros(17)));
        assert_eq!(timeout(b"3n"), Some(Duration::from_nanos(3)));
        assert_eq!(timeout(b"2M"), Some(Duration::from_secs(120)));
        for bad in [&b""[..], b"5", b"S", b"123456789S", b"-1S", b"1x", b"1.5S"] {
            assert_eq!(timeout(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn percent_encoding() {
        assert_eq!(
            percent_encode("etwas: 100% \u{fc}ber\n"),
            b"etwas: 100%25 %C3%BCber%0A"
        );
    }
}
