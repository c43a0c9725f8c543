//! Fuzz targets for the log parsers.
//!
//! Each target accepts arbitrary bytes, must not panic, and asserts the parser's invariants. `make fuzz` runs the
//! targets (see tests/faults/fuzz). The crate's tests replay their seeds.

use super::image::{classify_tail, walk};
use super::index::LogIndex;
use super::record::{self, ALIGN_BYTES, Codec, NewRecord};

/// Parses an LSN, a generation and a checksum seed from the start of the input, and returns them with the remaining
/// bytes. Returns `None` if the input is too short.
fn setting(data: &[u8]) -> Option<(u64, Codec, &[u8])> {
    let (head, rest) = data.split_first_chunk::<12>()?;
    let lsn = u64::from(u32::from_le_bytes(head[..4].try_into().ok()?)) * ALIGN_BYTES as u64;
    let generation = u64::from(u32::from_le_bytes(head[4..8].try_into().ok()?));
    let seed = u32::from_le_bytes(head[8..].try_into().ok()?);
    Some((lsn, Codec { generation, seed }, rest))
}

/// Fuzzes the scan of a segment or ring. The scan must end within the input. If an index accepts the scanned records,
/// it must count as many as the scan did.
pub fn log_bytes(data: &[u8]) {
    let Some((lsn, codec, bytes)) = setting(data) else {
        return;
    };
    let limit = lsn + bytes.len() as u64;
    let at = |here: u64| &bytes[(here - lsn) as usize..];
    let (end, count, _) = walk(at, codec, lsn, limit);
    assert!((lsn..=limit).contains(&end) && (count > 0) == (end > lsn));
    let slots = (0..bytes.len()).step_by(ALIGN_BYTES);
    let found = slots.filter_map(|o| record::decode(&bytes[o..], codec, lsn + o as u64));
    let (corrupt, torn_bytes) = classify_tail(found, end);
    assert!(corrupt.is_some() || torn_bytes <= bytes.len() as u64);
    let index = LogIndex::default();
    let whole = &bytes[..(end - lsn) as usize];
    if let Ok((taken, _)) = index.absorb(whole, lsn, codec.generation, codec.seed, false) {
        assert_eq!(taken, count);
    }
}

/// Fuzzes the index with records that have a valid checksum but arbitrary contents, as another program might write
/// them.
///
/// The index must accept every record that passes its `check`. Recovery from the encoded bytes must produce the same
/// index.
pub fn log_records(data: &[u8]) {
    let Some((lsn, codec, mut rest)) = setting(data) else {
        return;
    };
    let written = LogIndex::default();
    let mut bytes = Vec::new();
    while let Some((head, tail)) = rest.split_first_chunk::<8>() {
        let [kind, what, term, wide, i0, i1, length, vote] = *head;
        let length = usize::from(length).min(tail.len());
        let (payload, after) = tail.split_at(length);
        rest = after;
        let index = u64::from(u16::from_le_bytes([i0, i1]));
        let new_record = NewRecord {
            record_type: kind % 7,
            kind: what % 20,
            term: u64::from(term),
            // Also cover indexes near the top of the range.
            index: match wide {
                0xff => u64::MAX - index,
                0xfe => index << 48,
                _ => index % 8,
            },
            aux: u64::from(vote % 3),
            payload: if kind % 7 == record::HARD_STATE {
                &[]
            } else {
                payload
            },
        };
        if (record::ENTRY..=record::MARK).contains(&new_record.record_type)
            && written.check(&[new_record]).is_ok()
        {
            let here = lsn + bytes.len() as u64;
            let before = bytes.len();
            record::encode(&mut bytes, codec, &new_record, here, lsn);
            written
                .extend(&[new_record], &[(here, bytes.len() - before)])
                .expect("what the check has let through");
        } else {
            // The engine never writes such a record. Reading it may succeed or fail, but must not panic.
            let mut foreign = Vec::new();
            record::encode(&mut foreign, codec, &new_record, lsn, lsn);
            let _ = LogIndex::default().absorb(&foreign, lsn, codec.generation, codec.seed, false);
            let mut both = bytes.clone();
            record::encode(&mut both, codec, &new_record, lsn + bytes.len() as u64, lsn);
            let _ = LogIndex::default().absorb(&both, lsn, codec.generation, codec.seed, true);
            let _ = LogIndex::default().absorb(&both, lsn, codec.generation, codec.seed, false);
        }
    }
    let read = LogIndex::default();
    read.absorb(&bytes, lsn, codec.generation, codec.seed, false)
        .expect("what was written is read");
    assert_eq!(read.last(), written.last());
    assert_eq!(read.first_index(), written.first_index());
    assert_eq!(read.hard_state(), written.hard_state());
    let first = read.first_index();
    assert_eq!(
        read.locate(first, first + 100, 1 << 20),
        written.locate(first, first + 100, 1 << 20)
    );
    read.release(lsn + bytes.len() as u64 / 2);
    assert_eq!(read.last().0, written.last().0);
}

#[cfg(test)]
mod tests {
    use crate::fuzzing::replay;

    #[test]
    fn seeds_and_their_mutations_do_no_harm() {
        replay("log_bytes", super::log_bytes);
        replay("log_records", super::log_records);
    }
}
