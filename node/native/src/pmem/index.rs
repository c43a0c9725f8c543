//! The in-memory log index: the location of each live entry, and the latest hard state, configuration and marks.
//!
//! Records are applied in LSN order and the last one wins: an entry at index i supersedes every earlier record with an
//! index of i or higher. The same rules apply to appends and to recovery. The index uses about 32 bytes per live entry,
//! and frees them when the segments that hold the entries are released.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

use super::record::{self, Codec, LogCorrupt, NewRecord};

/// Maximum entry index. It ensures that adding a count to the index of a valid record never overflows.
const MAX_INDEX: u64 = i64::MAX as u64;

struct Location {
    lsn: u64,
    term: u64,
    total_bytes: u32,
}

/// The latest mark of one kind, as (term, index, payload).
type Mark = (u64, u64, Vec<u8>);
type MarkOut<'py> = (u8, u64, u64, Bound<'py, PyBytes>);

#[derive(Default)]
struct State {
    /// Index and term of the position before the first entry. `None` until an entry, a position mark or a snapshot mark
    /// sets it.
    base: Option<(u64, u64)>,
    entries: VecDeque<Location>,
    term: u64,
    vote: u64,
    commit: u64,
    configuration: Option<(u64, u64, Vec<u8>)>,
    marks: BTreeMap<u8, Mark>,
}

/// Returns whether the record's index sets the end or the start of the log.
fn changes_last_index(new_record: &NewRecord<'_>) -> bool {
    new_record.record_type == record::ENTRY
        || (new_record.record_type == record::MARK
            && matches!(
                new_record.kind,
                record::MARK_POSITION | record::MARK_SNAPSHOT
            ))
}

impl State {
    fn last(&self) -> (u64, u64) {
        let (base_index, base_term) = self.base.unwrap_or((0, 0));
        match self.entries.back() {
            Some(entry) => (base_index + self.entries.len() as u64, entry.term),
            None => (base_index, base_term),
        }
    }

    /// Applies the record at `lsn` to the index. Returns an error message if the record cannot follow the earlier ones.
    fn apply(
        &mut self,
        new_record: &NewRecord<'_>,
        lsn: u64,
        total_bytes: usize,
    ) -> Result<(), String> {
        if changes_last_index(new_record) && new_record.index > MAX_INDEX {
            return Err(format!("index {} is out of range", new_record.index));
        }
        match new_record.record_type {
            record::ENTRY => {
                let (last_index, _) = self.last();
                if new_record.index == 0
                    || (self.base.is_some() && new_record.index > last_index + 1)
                {
                    return Err(format!(
                        "entry {} does not follow entry {last_index}",
                        new_record.index
                    ));
                }
                let base_index = self.base.map_or(new_record.index - 1, |(index, _)| index);
                if self.base.is_none() || new_record.index <= base_index {
                    self.base = Some((new_record.index - 1, 0));
                    self.entries.clear();
                } else {
                    self.entries
                        .truncate((new_record.index - base_index - 1) as usize);
                }
                self.entries.push_back(Location {
                    lsn,
                    term: new_record.term,
                    total_bytes: total_bytes as u32,
                });
            }
            record::HARD_STATE => {
                let kept =
                    new_record.term == self.term && (self.vote == 0 || new_record.aux == self.vote);
                if new_record.term < self.term || (new_record.term == self.term && !kept) {
                    return Err(format!(
                        "hard state of term {} and vote {:x} cannot follow term {} and vote {:x}",
                        new_record.term, new_record.aux, self.term, self.vote
                    ));
                }
                (self.term, self.vote, self.commit) =
                    (new_record.term, new_record.aux, new_record.index);
            }
            record::CONFIGURATION => {
                // Every segment starts with a configuration record. An empty payload means that no configuration exists
                // yet.
                self.configuration = (!new_record.payload.is_empty()).then(|| {
                    (
                        new_record.term,
                        new_record.index,
                        new_record.payload.to_vec(),
                    )
                });
            }
            record::MARK if new_record.kind == record::MARK_POSITION => {
                let at = (new_record.index, new_record.term);
                if self.base.is_none() {
                    self.base = Some(at);
                } else if self.last().0 != new_record.index {
                    return Err(format!(
                        "the log ends at {}, not at {} as marked",
                        self.last().0,
                        new_record.index
                    ));
                }
            }
            record::MARK => {
                if new_record.kind == record::MARK_SNAPSHOT {
                    self.base = Some((new_record.index, new_record.term));
                    self.entries.clear();
                }
                self.marks.insert(
                    new_record.kind,
                    (
                        new_record.term,
                        new_record.index,
                        new_record.payload.to_vec(),
                    ),
                );
            }
            _ => {}
        }
        Ok(())
    }
}

/// A record passed in from Python as (type, kind, term, index, payload).
pub struct Item<'py> {
    record_type: u8,
    kind: u8,
    term: u64,
    index: u64,
    payload: Bound<'py, PyBytes>,
}

impl Item<'_> {
    pub fn new_record(&self) -> PyResult<NewRecord<'_>> {
        let payload = self.payload.as_bytes();
        let mut new_record = NewRecord {
            record_type: self.record_type,
            kind: self.kind,
            term: self.term,
            index: self.index,
            aux: 0,
            payload,
        };
        if self.record_type == record::HARD_STATE {
            let vote = payload
                .try_into()
                .map_err(|_| PyValueError::new_err("a hard state's payload must be 8 bytes"))?;
            new_record.aux = u64::from_le_bytes(vote);
            new_record.payload = &[];
        }
        Ok(new_record)
    }
}

/// Converts a batch of Python tuples to `Item`s. An invalid batch is rejected before anything is written.
pub fn items<'py>(records: &Bound<'py, PyAny>) -> PyResult<Vec<Item<'py>>> {
    let mut items = Vec::with_capacity(records.len().unwrap_or(0));
    for record in records.try_iter()? {
        let record = record?;
        let tuple = record.cast::<PyTuple>()?;
        if tuple.len() != 5 {
            return Err(PyValueError::new_err(
                "a record must be (type, kind, term, index, payload)",
            ));
        }
        let item = Item {
            record_type: tuple.get_item(0)?.extract()?,
            kind: tuple.get_item(1)?.extract()?,
            term: tuple.get_item(2)?.extract()?,
            index: tuple.get_item(3)?.extract()?,
            payload: tuple.get_item(4)?.cast_into::<PyBytes>()?,
        };
        if !(record::ENTRY..=record::MARK).contains(&item.record_type) {
            return Err(PyValueError::new_err(format!(
                "unknown record type {}",
                item.record_type
            )));
        }
        items.push(item);
    }
    Ok(items)
}

/// The location of each live log entry, and the log's latest hard state, configuration and marks.
#[pyclass(frozen)]
#[derive(Default)]
pub struct LogIndex {
    state: Mutex<State>,
}

impl LogIndex {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Raises `ValueError` if a batch cannot follow the current log. Runs before any of the batch is written.
    pub fn check(&self, new_records: &[NewRecord<'_>]) -> PyResult<()> {
        let state = self.lock();
        let mut last = state.last().0;
        let mut known = state.base.is_some();
        // Released entries are in a synced backend commit, so they can no longer be superseded.
        let mut base = state.base.map_or(0, |(index, _)| index);
        let (mut term, mut vote) = (state.term, state.vote);
        for new_record in new_records {
            let wrong = match new_record.record_type {
                _ if changes_last_index(new_record) && new_record.index > MAX_INDEX => {
                    Some(format!("index {} is out of range", new_record.index))
                }
                record::ENTRY => {
                    let wrong = new_record.index <= base || (known && new_record.index > last + 1);
                    let high = std::mem::replace(&mut last, new_record.index);
                    known = true;
                    wrong.then(|| {
                        format!(
                            "entry {} does not follow {base} to {high}",
                            new_record.index
                        )
                    })
                }
                record::HARD_STATE => {
                    let back = new_record.term < term
                        || (new_record.term == term && vote != 0 && new_record.aux != vote);
                    (term, vote) = (new_record.term, new_record.aux);
                    back.then(|| {
                        format!(
                            "term {} is lower than the stored term, or changes its vote",
                            new_record.term
                        )
                    })
                }
                record::MARK if new_record.kind == record::MARK_POSITION => {
                    let wrong = known && last != new_record.index;
                    (last, known) = (new_record.index, true);
                    wrong.then(|| format!("the log does not end at {}", new_record.index))
                }
                record::MARK if new_record.kind == record::MARK_SNAPSHOT => {
                    (last, known, base) = (new_record.index, true, new_record.index);
                    None
                }
                _ => None,
            };
            if let Some(message) = wrong {
                return Err(PyValueError::new_err(message));
            }
        }
        Ok(())
    }

    /// Adds a batch that has passed `check` to the index. `places` holds each record's LSN and size in bytes.
    pub fn extend(&self, new_records: &[NewRecord<'_>], places: &[(u64, usize)]) -> PyResult<()> {
        let mut state = self.lock();
        for (new_record, (lsn, total_bytes)) in new_records.iter().zip(places) {
            state
                .apply(new_record, *lsn, *total_bytes)
                .map_err(PyValueError::new_err)?;
        }
        Ok(())
    }
}

#[pymethods]
impl LogIndex {
    #[new]
    fn new() -> Self {
        LogIndex::default()
    }

    /// Adds all records in `data`, which starts at `lsn`, to the index. Returns the number of records and the highest
    /// entry index among them (0 if there are no entries).
    ///
    /// If `preamble` is true, the records must start as every segment does (D5): hard state, configuration, position
    /// mark. A pad record may appear between those where the ring wrapped.
    #[pyo3(signature = (data, lsn, generation, seed, preamble = false))]
    pub fn absorb(
        &self,
        data: &[u8],
        lsn: u64,
        generation: u64,
        seed: u32,
        preamble: bool,
    ) -> PyResult<(usize, u64)> {
        let codec = Codec { generation, seed };
        let mut state = self.lock();
        let (mut offset, mut count, mut highest) = (0, 0, 0);
        let mut preamble_seen = 0;
        while offset < data.len() {
            let here = lsn + offset as u64;
            let rest = &data[offset..];
            let found = record::decode(rest, codec, here)
                .ok_or_else(|| LogCorrupt::new_err(format!("no valid record at LSN {here}")))?;
            if let Some(message) = record::unsupported(rest, &found) {
                return Err(LogCorrupt::new_err(message));
            }
            let starts = [record::HARD_STATE, record::CONFIGURATION, record::MARK];
            if preamble && preamble_seen < starts.len() && found.record_type != record::PAD {
                if found.record_type != starts[preamble_seen] {
                    return Err(LogCorrupt::new_err(format!(
                        "the segment at LSN {lsn} lacks its hard state"
                    )));
                }
                preamble_seen += 1;
            }
            let new_record = NewRecord {
                record_type: found.record_type,
                kind: found.kind,
                term: found.term,
                index: found.index,
                aux: found.aux,
                payload: found.payload,
            };
            state
                .apply(&new_record, here, found.total_bytes)
                .map_err(|message| LogCorrupt::new_err(format!("at LSN {here}: {message}")))?;
            if found.record_type == record::ENTRY {
                highest = highest.max(found.index);
            }
            count += 1;
            offset += found.total_bytes;
        }
        Ok((count, highest))
    }

    /// Resets the index to an empty log that starts after (index, term).
    fn reset(&self, index: u64, term: u64) {
        let mut state = self.lock();
        state.base = Some((index, term));
        state.entries.clear();
    }

    /// Drops the entries before LSN `lsn`, whose segments have been deleted.
    pub fn release(&self, lsn: u64) {
        let mut state = self.lock();
        // Entries are in LSN order, because a superseding entry also drops all entries after the one it replaces.
        while let Some(released) = state.entries.pop_front_if(|entry| entry.lsn < lsn) {
            let index = state.base.map_or(0, |(index, _)| index) + 1;
            state.base = Some((index, released.term));
        }
    }

    /// Returns (index, LSN, size in bytes) for the entries in [lo, hi), in order, up to a total of `max_bytes`.
    ///
    /// The first entry is returned even if it exceeds that limit. The result is empty if entry `lo` is not in the
    /// index.
    pub fn locate(&self, lo: u64, hi: u64, max_bytes: u64) -> Vec<(u64, u64, u32)> {
        let state = self.lock();
        let Some((base, _)) = state.base else {
            return Vec::new();
        };
        if lo <= base {
            return Vec::new();
        }
        let mut found = Vec::new();
        let mut bytes = 0u64;
        for (index, entry) in (lo..hi).zip(state.entries.iter().skip((lo - base - 1) as usize)) {
            bytes += u64::from(entry.total_bytes);
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push((index, entry.lsn, entry.total_bytes));
        }
        found
    }

    /// Returns the term of the entry at `index`, or None if the index is out of range. The position just before the
    /// first entry is in range, and its term is 0 if unknown.
    fn term(&self, index: u64) -> Option<u64> {
        let state = self.lock();
        let (base_index, base_term) = state.base?;
        match index.checked_sub(base_index)? {
            0 => Some(base_term),
            n => state.entries.get((n - 1) as usize).map(|entry| entry.term),
        }
    }

    #[getter]
    pub fn first_index(&self) -> u64 {
        self.lock().base.map_or(1, |(index, _)| index + 1)
    }

    /// Index and term of the last entry. For an empty log, the position after which the log starts.
    #[getter]
    pub fn last(&self) -> (u64, u64) {
        self.lock().last()
    }

    /// The latest hard state, as (term, vote, commit index).
    #[getter]
    pub fn hard_state(&self) -> (u64, u64, u64) {
        let state = self.lock();
        (state.term, state.vote, state.commit)
    }

    /// The latest configuration as (term, index, payload), or None if there is none.
    #[getter]
    fn configuration<'py>(&self, py: Python<'py>) -> Option<(u64, u64, Bound<'py, PyBytes>)> {
        let state = self.lock();
        state
            .configuration
            .as_ref()
            .map(|(term, index, payload)| (*term, *index, PyBytes::new(py, payload)))
    }

    /// Returns the latest mark of `kind` as (term, index, payload), or None if there is none.
    fn mark<'py>(&self, py: Python<'py>, kind: u8) -> Option<(u64, u64, Bound<'py, PyBytes>)> {
        let state = self.lock();
        state
            .marks
            .get(&kind)
            .map(|(term, index, payload)| (*term, *index, PyBytes::new(py, payload)))
    }

    /// Returns the latest mark of each kind from `from_kind` upwards, as (kind, term, index, payload).
    fn marks_from<'py>(&self, py: Python<'py>, from_kind: u8) -> Vec<MarkOut<'py>> {
        let state = self.lock();
        let out = |(kind, (term, index, payload)): (&u8, &Mark)| {
            (*kind, *term, *index, PyBytes::new(py, payload))
        };
        state.marks.range(from_kind..).map(out).collect()
    }

    /// Returns the first index of the longest log suffix whose entries total at most `max_bytes`.
    fn tail(&self, max_bytes: u64) -> u64 {
        let state = self.lock();
        let mut bytes = 0;
        let held = state.entries.iter().rev().take_while(|entry| {
            bytes += u64::from(entry.total_bytes);
            bytes <= max_bytes
        });
        let count = held.count() as u64;
        state.last().0 + 1 - count
    }

    fn __len__(&self) -> usize {
        self.lock().entries.len()
    }
}

/// Encodes a batch that will be written at `lsn`, and adds it to `index`. Returns the bytes that `disk` mode appends.
/// That mode never needs pad records.
#[pyfunction]
pub fn log_encode<'py>(
    py: Python<'py>,
    records: &Bound<'py, PyAny>,
    lsn: u64,
    fenced_lsn: u64,
    generation: u64,
    seed: u32,
    index: &LogIndex,
) -> PyResult<Bound<'py, PyBytes>> {
    let items = items(records)?;
    let new_records = items
        .iter()
        .map(Item::new_record)
        .collect::<PyResult<Vec<_>>>()?;
    index.check(&new_records)?;
    let codec = Codec { generation, seed };
    let size = |new_record: &NewRecord<'_>| record::record_bytes(new_record.payload.len());
    let mut places = Vec::with_capacity(new_records.len());
    // The buffer starts with zeros, which remain as the padding.
    let encoded = PyBytes::new_with(py, new_records.iter().map(size).sum(), |out| {
        let mut at = 0;
        for new_record in &new_records {
            let start = lsn + at as u64;
            let (head, rest) = out[at..].split_at_mut(record::HEADER_BYTES);
            head.copy_from_slice(&record::encode_header(codec, new_record, start, fenced_lsn));
            rest[..new_record.payload.len()].copy_from_slice(new_record.payload);
            places.push((start, size(new_record)));
            at += size(new_record);
        }
        Ok(())
    })?;
    index.extend(&new_records, &places)?;
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test from fuzzing: an index at the top of its range overflowed when the next index was computed.
    #[test]
    fn an_index_beyond_the_range_is_refused() {
        for (record_type, kind) in [
            (record::ENTRY, 0),
            (record::MARK, record::MARK_POSITION),
            (record::MARK, record::MARK_SNAPSHOT),
        ] {
            for index in [MAX_INDEX + 1, u64::MAX] {
                let new_record = NewRecord {
                    record_type,
                    kind,
                    term: 1,
                    index,
                    aux: 0,
                    payload: &[],
                };
                let view = LogIndex::default();
                assert!(view.check(&[new_record]).is_err());
                assert!(view.extend(&[new_record], &[(0, 64)]).is_err());
                assert_eq!(view.last(), (0, 0));
            }
        }
    }
}
