//! The framing of peer links. Integers are little-endian.
//!
//! ```text
//! preface  8 bytes   "RKVLINK" and the version, 1
//! frame    4 bytes   length n of the payload
//!          4 bytes   CRC32C of the four length bytes and the payload
//!          n bytes   payload
//! ```

const VERSION: u8 = 1;
pub const PREFACE: [u8; 8] = [b'R', b'K', b'V', b'L', b'I', b'N', b'K', VERSION];
pub const HEAD_BYTES: usize = 8;

/// Appends a frame to `out`.
pub fn write_frame(out: &mut Vec<u8>, payload: &[&[u8]]) {
    let len = payload.iter().map(|p| p.len()).sum::<usize>() as u32;
    let crc = payload
        .iter()
        .fold(crc32c::crc32c(&len.to_le_bytes()), |crc, p| {
            crc32c::crc32c_append(crc, p)
        });
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&crc.to_le_bytes());
    payload.iter().for_each(|p| out.extend_from_slice(p));
}

#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    Incomplete,
    /// The payload of a complete frame. The whole frame is `HEAD_BYTES` longer.
    Complete(&'a [u8]),
    TooLarge,
    Corrupt,
}

/// Parses the frame at the start of `buf`.
pub fn read_frame(buf: &[u8], max_bytes: usize) -> Frame<'_> {
    let Some((head, rest)) = buf.split_first_chunk::<HEAD_BYTES>() else {
        return Frame::Incomplete;
    };
    let [l0, l1, l2, l3, c0, c1, c2, c3] = *head;
    let len_bytes = [l0, l1, l2, l3];
    let len = u32::from_le_bytes(len_bytes) as usize;
    if len > max_bytes {
        return Frame::TooLarge;
    }
    let Some(payload) = rest.get(..len) else {
        return Frame::Incomplete;
    };
    let crc = crc32c::crc32c_append(crc32c::crc32c(&len_bytes), payload);
    if crc == u32::from_le_bytes([c0, c1, c2, c3]) {
        Frame::Complete(payload)
    } else {
        Frame::Corrupt
    }
}

/// Returns the number of bytes that a frame with `payload` payload bytes adds to a link's queue.
pub fn framed_bytes(payload: usize) -> usize {
    payload + HEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_reads_back() {
        let mut out = Vec::new();
        write_frame(&mut out, &[b"he", b"llo"]);
        write_frame(&mut out, &[]);
        assert_eq!(read_frame(&out, 5), Frame::Complete(b"hello"));
        assert_eq!(read_frame(&out[13..], 5), Frame::Complete(b""));
        assert_eq!(read_frame(&out, 4), Frame::TooLarge);
        for n in 0..13 {
            assert_eq!(read_frame(&out[..n], 5), Frame::Incomplete);
        }
    }

    #[test]
    fn the_layout_is_as_written() {
        let mut out = Vec::new();
        write_frame(&mut out, &[b"123456789"]);
        let mut covered = vec![9, 0, 0, 0];
        covered.extend_from_slice(b"123456789");
        assert_eq!(&out[..4], [9, 0, 0, 0]);
        assert_eq!(out[4..8], crc32c::crc32c(&covered).to_le_bytes());
        assert_eq!(crc32c::crc32c(b"123456789"), 0xe306_9283); // the polynomial's check value
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut out = Vec::new();
        write_frame(&mut out, &[b"payload"]);
        for bit in 0..out.len() * 8 {
            let mut bad = out.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(
                !matches!(read_frame(&bad, 1 << 30), Frame::Complete(_)),
                "bit {bit}"
            );
        }
    }
}
