//! Encoding and decoding of log records (docs/formats/adr-ring.md, rules D1 and D2).
//!
//! A record is a 64-byte header and a payload, padded with zeros to a multiple of 64 bytes. The checksum covers the
//! rest of the header and the payload. It is seeded with a per-generation secret, so that bytes chosen by a client are
//! never mistaken for a record.

use pyo3::create_exception;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;

create_exception!(
    _engine,
    LogCorrupt,
    PyException,
    "A part of the log that must be valid is corrupt (rule D2)."
);

/// Size of a record's header, and the alignment of records, in bytes.
pub const HEADER_BYTES: usize = 64;
pub const ALIGN_BYTES: usize = 64;
/// Version of the record format (D16).
pub const VERSION: u8 = 1;

pub const ENTRY: u8 = 1;
pub const HARD_STATE: u8 = 2;
pub const CONFIGURATION: u8 = 3;
pub const MARK: u8 = 4;
pub const PAD: u8 = 5;

/// The mark kinds that the index interprets. `MARK_POSITION` states that the log ends at (index, term) at this point.
/// `MARK_SNAPSHOT` states that a snapshot replaced the log, which now starts after (index, term). The caller defines
/// all other kinds.
pub const MARK_POSITION: u8 = 1;
pub const MARK_SNAPSHOT: u8 = 2;

/// Returns the size in bytes of a record whose payload has `payload_bytes` bytes, including header and padding.
pub fn record_bytes(payload_bytes: usize) -> usize {
    (HEADER_BYTES + payload_bytes).next_multiple_of(ALIGN_BYTES)
}

/// The encoding parameters shared by all records of one log generation.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    pub generation: u64,
    /// Initial value of the checksum, derived from the generation's secret.
    pub seed: u32,
}

/// A record to be written, which borrows its payload. For a hard state record, `aux` holds the vote.
#[derive(Clone, Copy, Debug)]
pub struct NewRecord<'a> {
    pub record_type: u8,
    pub kind: u8,
    pub term: u64,
    pub index: u64,
    pub aux: u64,
    pub payload: &'a [u8],
}

/// A valid record decoded from a byte slice.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    pub record_type: u8,
    pub kind: u8,
    pub lsn: u64,
    pub fenced_lsn: u64,
    pub term: u64,
    pub index: u64,
    pub aux: u64,
    pub payload: &'a [u8],
    /// Combined size of the header, the payload and the padding.
    pub total_bytes: usize,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn header(
    codec: Codec,
    new_record: &NewRecord<'_>,
    length: u32,
    lsn: u64,
    fenced_lsn: u64,
) -> [u8; HEADER_BYTES] {
    let mut bytes = [0u8; HEADER_BYTES];
    bytes[4..8].copy_from_slice(&length.to_le_bytes());
    bytes[8] = VERSION;
    bytes[9] = new_record.record_type;
    bytes[10] = new_record.kind;
    bytes[16..24].copy_from_slice(&codec.generation.to_le_bytes());
    bytes[24..32].copy_from_slice(&lsn.to_le_bytes());
    bytes[32..40].copy_from_slice(&fenced_lsn.to_le_bytes());
    bytes[40..48].copy_from_slice(&new_record.term.to_le_bytes());
    bytes[48..56].copy_from_slice(&new_record.index.to_le_bytes());
    bytes[56..64].copy_from_slice(&new_record.aux.to_le_bytes());
    bytes
}

/// Appends the encoded record to `out`. `lsn` is the position at which the record will be stored.
pub fn encode(
    out: &mut Vec<u8>,
    codec: Codec,
    new_record: &NewRecord<'_>,
    lsn: u64,
    fenced_lsn: u64,
) {
    out.extend_from_slice(&encode_header(codec, new_record, lsn, fenced_lsn));
    out.extend_from_slice(new_record.payload);
    out.resize(out.len().next_multiple_of(ALIGN_BYTES), 0);
}

/// Returns a record's header, whose checksum also covers the payload.
pub fn encode_header(
    codec: Codec,
    new_record: &NewRecord<'_>,
    lsn: u64,
    fenced_lsn: u64,
) -> [u8; HEADER_BYTES] {
    let mut head = header(
        codec,
        new_record,
        new_record.payload.len() as u32,
        lsn,
        fenced_lsn,
    );
    let crc = ::crc32c::crc32c_append(
        ::crc32c::crc32c_append(codec.seed, &head[4..]),
        new_record.payload,
    );
    head[..4].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Returns the header of a pad record that occupies `total_bytes`. The bytes after this header are never read.
pub fn encode_pad(
    codec: Codec,
    total_bytes: usize,
    lsn: u64,
    fenced_lsn: u64,
) -> [u8; HEADER_BYTES] {
    let new_record = NewRecord {
        record_type: PAD,
        kind: 0,
        term: 0,
        index: 0,
        aux: 0,
        payload: &[],
    };
    let mut head = header(
        codec,
        &new_record,
        (total_bytes - HEADER_BYTES) as u32,
        lsn,
        fenced_lsn,
    );
    let crc = ::crc32c::crc32c_append(codec.seed, &head[4..]);
    head[..4].copy_from_slice(&crc.to_le_bytes());
    head
}

/// Returns the record size that the header at the start of `bytes` declares.
///
/// The checksum is not verified, so the header and the payload may be damaged. Returns `None` if the header is
/// incomplete or belongs to another generation or LSN.
pub fn claimed_bytes(bytes: &[u8], codec: Codec, lsn: u64) -> Option<usize> {
    if bytes.len() < HEADER_BYTES
        || u64_at(bytes, 16) != codec.generation
        || u64_at(bytes, 24) != lsn
    {
        return None;
    }
    Some(record_bytes(u32_at(bytes, 4) as usize))
}

/// Returns the checksum that a header stores, and the range of the record's bytes that it covers.
pub fn checksum(header: &[u8]) -> (u32, std::ops::Range<usize>) {
    let payload_bytes = match header[9] {
        PAD => 0,
        _ => u32_at(header, 4) as usize,
    };
    (u32_at(header, 0), 4..HEADER_BYTES + payload_bytes)
}

/// Decodes the record at the start of `bytes`. Returns `None` unless it is a valid record of `codec`'s generation at
/// `lsn`. The payload of a pad record is ignored.
pub fn decode(bytes: &[u8], codec: Codec, lsn: u64) -> Option<Found<'_>> {
    let total_bytes = claimed_bytes(bytes, codec, lsn)?;
    if total_bytes > bytes.len() {
        return None;
    }
    let record_type = bytes[9];
    let (expected, covered) = checksum(bytes);
    let payload = &bytes[HEADER_BYTES..covered.end];
    let crc = ::crc32c::crc32c_append(codec.seed, &bytes[covered]);
    let fenced_lsn = u64_at(bytes, 32);
    if crc != expected || fenced_lsn > lsn {
        return None;
    }
    Some(Found {
        record_type,
        kind: bytes[10],
        lsn,
        fenced_lsn,
        term: u64_at(bytes, 40),
        index: u64_at(bytes, 48),
        aux: u64_at(bytes, 56),
        payload,
        total_bytes,
    })
}

/// Returns an error message if a valid record has an unknown version or type. Such a record must never be mistaken for
/// the end of the log.
pub fn unsupported(bytes: &[u8], found: &Found<'_>) -> Option<String> {
    if bytes[8] != VERSION || !(ENTRY..=PAD).contains(&found.record_type) {
        return Some(format!(
            "the record at LSN {} is of version {} and type {}, which this program does not know",
            found.lsn, bytes[8], found.record_type
        ));
    }
    None
}

/// Returns the CRC32C (Castagnoli) of `data`, continued from `seed`. Uses the CPU's CRC instruction if available.
#[pyfunction]
#[pyo3(signature = (data, seed = 0))]
pub fn crc32c(data: &[u8], seed: u32) -> u32 {
    ::crc32c::crc32c_append(seed, data)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODEC: Codec = Codec {
        generation: 7,
        seed: 0xdead_beef,
    };
    const NEXT_GENERATION: Codec = Codec {
        generation: 8,
        ..CODEC
    };

    fn sample(payload: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let new_record = NewRecord {
            record_type: ENTRY,
            kind: 1,
            term: 3,
            index: 9,
            aux: 0,
            payload,
        };
        encode(&mut out, CODEC, &new_record, 128, 64);
        out
    }

    #[test]
    fn what_was_encoded_is_decoded() {
        let bytes = sample(b"hello");
        let found = decode(&bytes, CODEC, 128).expect("a record");
        assert_eq!(
            (found.term, found.index, found.kind, found.payload),
            (3, 9, 1, &b"hello"[..])
        );
        assert_eq!(found.total_bytes, bytes.len());
    }

    #[test]
    fn any_flipped_bit_of_header_or_payload_is_found() {
        let bytes = sample(b"hello");
        for bit in 0..(HEADER_BYTES + 5) * 8 {
            let mut torn = bytes.clone();
            torn[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&torn, CODEC, 128).is_none(), "bit {bit}");
        }
    }

    #[test]
    fn another_generation_secret_or_position_is_no_record() {
        let bytes = sample(b"hello");
        assert!(decode(&bytes, NEXT_GENERATION, 128).is_none());
        assert!(decode(&bytes, Codec { seed: 1, ..CODEC }, 128).is_none());
        assert!(decode(&bytes, CODEC, 192).is_none());
    }

    /// D1: the checksum covers the generation. An old record stays invalid if its generation field is overwritten with
    /// a new generation.
    #[test]
    fn d1_the_generation_is_part_of_the_checksum() {
        let mut bytes = sample(b"hello");
        bytes[16..24].copy_from_slice(&8u64.to_le_bytes());
        assert!(decode(&bytes, NEXT_GENERATION, 128).is_none());
    }
}
