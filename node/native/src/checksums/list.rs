//! An ordered list of record ids with their checksums, in delta-encoded blocks (`docs/formats/backend.md`).
//!
//! A block has the same bytes in memory and on disk. A record with the next id takes five bytes.

use std::collections::{BTreeMap, BTreeSet};

pub const ID_BYTES: usize = 12;
const BLOCK_RECORDS: usize = 64;
const LOW_STEP: u8 = 128;
const LONG_STEP: u8 = 254;
const WHOLE_ID: u8 = 255;

/// A record id: a high part of 64 bits, followed by a low part of 32 bits.
pub type Id = u128;

/// Reads up to 16 bytes as a big-endian number.
pub fn number(bytes: &[u8]) -> Id {
    let mut padded = [0; 16];
    padded[16 - bytes.len()..].copy_from_slice(bytes);
    Id::from_be_bytes(padded)
}

pub fn id_bytes(id: Id) -> [u8; ID_BYTES] {
    let [_, _, _, _, bytes @ ..] = id.to_be_bytes();
    bytes
}

/// One step of SplitMix64. A CRC is linear, so changes could cancel out in a sum of unmixed CRCs.
pub fn mix(value: u64) -> u64 {
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns the amount that a record adds to a sum.
pub fn record_sum(id: Id, crc: u32) -> u64 {
    mix(mix((id >> 32) as u64) ^ (((id as u64) << 32) | u64::from(crc)))
}

/// Decodes the block whose key is `id`. A truncated record ends the block.
fn decode(mut id: Id, mut data: &[u8]) -> impl Iterator<Item = (Id, u32)> + '_ {
    std::iter::from_fn(move || {
        let (&step, mut rest) = data.split_first()?;
        let operand;
        id = match step {
            ..LOW_STEP => (((id >> 32) + Id::from(step >> 1)) << 32) | Id::from(step & 1),
            LOW_STEP..LONG_STEP => id + Id::from(step - LOW_STEP),
            LONG_STEP => {
                (operand, rest) = rest.split_at_checked(3)?;
                ((id >> 32) + number(operand)) << 32
            }
            WHOLE_ID => {
                (operand, rest) = rest.split_at_checked(ID_BYTES)?;
                number(operand)
            }
        };
        let crc;
        (crc, data) = rest.split_first_chunk()?;
        Some((id, u32::from_be_bytes(*crc)))
    })
}

#[derive(Default)]
struct Block {
    data: Vec<u8>,
    count: usize,
    last: Id,
    sum: u64,
}

impl Block {
    fn push(&mut self, id: Id, crc: u32) {
        let previous = if self.count == 0 { id } else { self.last };
        let (high_step, low) = ((id >> 32) - (previous >> 32), id as u32);
        if high_step < 64 && low < 2 {
            self.data.push(((high_step as u8) << 1) | low as u8);
        } else if high_step == 0 && id - previous < Id::from(LONG_STEP - LOW_STEP) {
            self.data.push(LOW_STEP + (id - previous) as u8);
        } else if high_step < 1 << 24 && low == 0 {
            self.data.push(LONG_STEP);
            self.data.extend(&high_step.to_be_bytes()[13..]);
        } else {
            self.data.push(WHOLE_ID);
            self.data.extend(id_bytes(id));
        }
        self.data.extend(crc.to_be_bytes());
        self.count += 1;
        self.last = id;
        self.sum = self.sum.wrapping_add(record_sum(id, crc));
    }

    fn find(&self, first: Id, id: Id) -> Option<u32> {
        let (found, crc) = decode(first, &self.data).find(|&(found, _)| found >= id)?;
        (found == id).then_some(crc)
    }
}

#[derive(Default)]
pub struct List {
    /// The blocks by their first id. None is empty.
    blocks: BTreeMap<Id, Block>,
    /// The keys of the blocks that were created, changed or removed since the caller last took this set.
    pub changed: BTreeSet<Id>,
    pub count: usize,
    pub sum: u64,
}

impl List {
    /// Appends a record. Returns false, and changes nothing, unless `id` is above all others.
    pub fn push(&mut self, id: Id, crc: u32) -> bool {
        match self.blocks.last_entry() {
            Some(last) if last.get().last >= id => return false,
            Some(mut last) if last.get().count < BLOCK_RECORDS => {
                last.get_mut().push(id, crc);
                if self.changed.last() != Some(last.key()) {
                    self.changed.insert(*last.key());
                }
                self.count += 1;
                self.sum = self.sum.wrapping_add(record_sum(id, crc));
            }
            _ => self.insert(&[(id, crc)]),
        }
        true
    }

    /// Appends a stored block. Returns false if it is malformed or out of order.
    pub fn load(&mut self, first: Id, data: &[u8]) -> bool {
        let records: Vec<_> = decode(first, data).take(BLOCK_RECORDS).collect();
        let last = self.blocks.last_key_value();
        if last.is_some_and(|(_, block)| block.last >= first)
            || !records.is_sorted_by(|a, b| a.0 < b.0)
        {
            return false;
        }
        self.insert(&records);
        self.changed.clear();
        self.block(first) == Some(data)
    }

    fn insert(&mut self, records: &[(Id, u32)]) {
        let Some(&(first, _)) = records.first() else {
            return;
        };
        let mut block = Block::default();
        block.data.reserve_exact(5 * BLOCK_RECORDS);
        for &(id, crc) in records {
            block.push(id, crc);
        }
        self.count += block.count;
        self.sum = self.sum.wrapping_add(block.sum);
        self.changed.insert(first);
        self.blocks.insert(first, block);
    }

    fn take(&mut self, first: Id) -> Vec<(Id, u32)> {
        let block = self.blocks.remove(&first).unwrap_or_default();
        self.count -= block.count;
        self.sum = self.sum.wrapping_sub(block.sum);
        self.changed.insert(first);
        decode(first, &block.data).collect()
    }

    /// Removes the sorted `ids`. The rest of each block fills up its predecessor, so the list stays dense.
    pub fn remove(&mut self, mut ids: &[Id]) {
        while let Some(&id) = ids.first() {
            let Some((&first, block)) = self.covering(id) else {
                ids = &ids[1..];
                continue;
            };
            let removed;
            (removed, ids) = ids.split_at(ids.partition_point(|&id| id <= block.last));
            let mut kept = match self.blocks.range(..first).next_back() {
                Some((&before, block)) if block.count < BLOCK_RECORDS => self.take(before),
                _ => Vec::new(),
            };
            kept.extend(self.take(first));
            kept.retain(|(id, _)| removed.binary_search(id).is_err());
            for records in kept.chunks(BLOCK_RECORDS) {
                self.insert(records);
            }
        }
    }

    fn covering(&self, id: Id) -> Option<(&Id, &Block)> {
        self.blocks
            .range(..=id)
            .next_back()
            .filter(|(_, block)| id <= block.last)
    }

    pub fn get(&self, id: Id) -> Option<u32> {
        let (&first, block) = self.covering(id)?;
        block.find(first, id)
    }

    /// Returns the ids from `start` on.
    pub fn ids(&self, start: Id) -> impl Iterator<Item = Id> + '_ {
        self.blocks(self.covering(start).map_or(start, |(&first, _)| first))
            .flat_map(|(first, data)| decode(first, data))
            .map(|(id, _)| id)
            .skip_while(move |&id| id < start)
    }

    /// Returns the sum of the records from `start` on.
    pub fn sum_from(&self, start: Id) -> u64 {
        let partial = self.blocks.range(..start).next_back().into_iter();
        partial
            .flat_map(|(&first, block)| decode(first, &block.data))
            .filter(|&(id, _)| id >= start)
            .map(|(id, crc)| record_sum(id, crc))
            .chain(self.blocks.range(start..).map(|(_, block)| block.sum))
            .fold(0, u64::wrapping_add)
    }

    pub fn block(&self, first: Id) -> Option<&[u8]> {
        self.blocks.get(&first).map(|block| &block.data[..])
    }

    /// Returns the blocks whose key is at least `start`.
    pub fn blocks(&self, start: Id) -> impl Iterator<Item = (Id, &[u8])> {
        self.blocks
            .range(start..)
            .map(|(&first, block)| (first, &block.data[..]))
    }
}
