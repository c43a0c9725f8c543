//! Fuzz target for the Bolt reader.
//!
//! For arbitrary bytes, the reader must not panic, must terminate, and must return keys in order. `make fuzz` runs the
//! target (see tests/faults/fuzz). The crate's tests replay its seeds.

use std::io;

use super::page::Meta;
use super::reader::{Reader, Source};

const LIMIT_BYTES: usize = 512;

impl Source for &[u8] {
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let from = usize::try_from(at).unwrap_or(usize::MAX);
        let end = from.saturating_add(bytes.len());
        let found = self.get(from..end).ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.copy_from_slice(found);
        Ok(())
    }
}

/// Reads `data` as a Bolt file twice: unchanged, and with the checksum of its first meta page corrected.
pub fn bolt(data: &[u8]) {
    read_all(data);
    let mut fixed = data.to_vec();
    if Meta::repair(&mut fixed) {
        read_all(&fixed);
    }
}

fn read_all(data: &[u8]) {
    let Ok(reader) = Reader::open(data, data.len() as u64) else {
        return;
    };
    assert!(reader.used_bytes() <= data.len() as u64);
    for bucket in reader.buckets().unwrap_or_default() {
        let mut start = Vec::new();
        while let Ok(Some(items)) = reader.read(&bucket, &start, LIMIT_BYTES) {
            let Some((last, _)) = items.last() else {
                break;
            };
            assert!(items[0].0 >= start && items.is_sorted_by(|a, b| a.0 < b.0));
            start.clone_from(last);
            start.push(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::fuzzing::replay;

    #[test]
    fn seeds_and_their_mutations_do_no_harm() {
        replay("bolt", super::bolt);
    }
}
