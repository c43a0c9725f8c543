//! Log recovery: reads a ring's data area after a shutdown or crash, and finds the end of the log (D2).

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::record::{self, ALIGN_BYTES, Codec, HEADER_BYTES, LogCorrupt};
use super::ring::DATA_OFFSET_BYTES;

const PAGE_BYTES: usize = 4096;
const CHUNK_BYTES: usize = 1 << 20;

/// The result of a scan: the end LSN, the number of records, a description of the corruption (`None` if the log ends
/// normally), and the size in bytes of the valid records after the end.
type Scan = (u64, usize, Option<String>, u64);

/// A log entry as (term, index, kind, payload).
type Entry<'py> = (u64, u64, u8, Bound<'py, PyBytes>);

/// A ring's data area, which is read with `read()` one chunk at a time. The file stays open until this is dropped.
///
/// Unreadable pages are recorded and are not fatal in themselves, because poisoned memory after the end of the log is
/// harmless.
#[pyclass(frozen)]
pub struct RingImage {
    file: File,
    data_bytes: usize,
}

/// Reads a `RingImage`, and keeps only the latest chunk in memory. Offsets are relative to the data area.
struct Reader<'a> {
    image: &'a RingImage,
    codec: Codec,
    chunk: Vec<u8>,
    chunk_offset: usize,
    /// Offsets of the unreadable pages found so far. They read as zeros.
    bad_pages: BTreeSet<usize>,
}

/// Walks consecutive valid records from `start` up to `limit`.
///
/// `at` returns the bytes from an LSN up to the next boundary that no record may cross. Returns the end LSN, the number
/// of records, and an error message if the walk stopped at a record of an unsupported version or type.
pub fn walk<'a>(
    at: impl Fn(u64) -> &'a [u8],
    codec: Codec,
    start: u64,
    limit: u64,
) -> (u64, usize, Option<String>) {
    let (mut lsn, mut count) = (start, 0);
    while lsn < limit {
        let bytes = at(lsn);
        let available = bytes.len().min((limit - lsn) as usize);
        let Some(found) = record::decode(&bytes[..available], codec, lsn) else {
            break;
        };
        if let Some(message) = record::unsupported(bytes, &found) {
            return (lsn, count, Some(message));
        }
        lsn += found.total_bytes as u64;
        count += 1;
    }
    (lsn, count, None)
}

/// Decides whether the first invalid record, at `end`, is the end of the log or corruption (D2).
///
/// `found` yields the valid records of the generation, at any position. The log is corrupt if one of them shows that
/// the bytes at `end` were already durable. Returns a description of the corruption or `None`, and the size in bytes of
/// the valid records after `end`.
pub fn classify_tail<'a>(
    found: impl Iterator<Item = record::Found<'a>>,
    end: u64,
) -> (Option<String>, u64) {
    let mut torn_bytes = 0;
    for record in found {
        if record.fenced_lsn > end {
            let message = format!(
                "the record at LSN {} shows that the log was durable up to LSN {}, but there is no valid record at LSN {end}",
                record.lsn, record.fenced_lsn
            );
            return (Some(message), 0);
        }
        if record.lsn >= end {
            torn_bytes += record.total_bytes as u64;
        }
    }
    (None, torn_bytes)
}

#[pymethods]
impl RingImage {
    /// Opens the `data_bytes` bytes that follow the headers of the file at `path`. Pages beyond the end of the file
    /// count as unreadable.
    #[staticmethod]
    fn load(py: Python<'_>, path: std::path::PathBuf, data_bytes: usize) -> PyResult<Self> {
        let file = py.detach(|| File::open(path))?;
        Ok(RingImage { file, data_bytes })
    }

    /// Scans the log from `start_lsn`. Returns the end LSN, the number of records, a description of the corruption or
    /// None, and the size in bytes of the valid records after the end.
    fn scan(&self, py: Python<'_>, start_lsn: u64, generation: u64, seed: u32) -> PyResult<Scan> {
        let mut reader = Reader::new(self, Codec { generation, seed });
        let size = self.data_bytes as u64;
        if size == 0 || !start_lsn.is_multiple_of(ALIGN_BYTES as u64) {
            return Err(PyValueError::new_err(
                "an LSN must be a multiple of 64 bytes",
            ));
        }
        Ok(py.detach(|| {
            let limit = start_lsn.saturating_add(size);
            let (mut end, mut count) = (start_lsn, 0);
            while let Some(found) = reader.record(end, limit) {
                if let Some(message) = record::unsupported(reader.header(end), &found) {
                    return (end, count, Some(message), 0);
                }
                end += found.total_bytes as u64;
                count += 1;
            }
            if end < limit && reader.unreadable_at(end) {
                return (
                    end,
                    count,
                    Some(format!("the log buffer cannot be read at LSN {end}")),
                    0,
                );
            }
            let (corrupt, torn_bytes) = classify_tail(reader.records(), end);
            (end, count, corrupt, torn_bytes)
        }))
    }

    /// Returns whether the ring contains a valid record of the generation at any position.
    fn holds_any(&self, py: Python<'_>, generation: u64, seed: u32) -> bool {
        let reader = Reader::new(self, Codec { generation, seed });
        py.detach(|| reader.records().next().is_some())
    }

    /// Returns the records in [lo, hi) as contiguous bytes. `scan` must have found these records. The contents of pad
    /// records are zeroed. The result ends early, after the record with which it reaches `max_bytes`.
    #[pyo3(signature = (lo, hi, generation, seed, max_bytes = usize::MAX))]
    fn linear<'py>(
        &self,
        py: Python<'py>,
        lo: u64,
        hi: u64,
        generation: u64,
        seed: u32,
        max_bytes: usize,
    ) -> PyResult<Bound<'py, PyBytes>> {
        if hi < lo || hi - lo > self.data_bytes as u64 {
            return Err(PyValueError::new_err("the range is outside the log buffer"));
        }
        let mut reader = Reader::new(self, Codec { generation, seed });
        let (mut bytes, mut lsn) = (Vec::new(), lo);
        while lsn < hi && bytes.len() < max_bytes {
            let found = reader
                .record(lsn, hi)
                .ok_or_else(|| LogCorrupt::new_err(format!("no valid record at LSN {lsn}")))?;
            let copied_bytes = match found.record_type {
                record::PAD => HEADER_BYTES,
                _ => found.total_bytes,
            };
            bytes.extend_from_slice(reader.bytes(reader.offset(lsn), copied_bytes));
            lsn += found.total_bytes as u64;
            bytes.resize((lsn - lo) as usize, 0);
        }
        Ok(PyBytes::new(py, &bytes))
    }
}

impl<'a> Reader<'a> {
    fn new(image: &'a RingImage, codec: Codec) -> Self {
        Reader {
            image,
            codec,
            chunk: Vec::new(),
            chunk_offset: 0,
            bad_pages: BTreeSet::new(),
        }
    }

    fn offset(&self, lsn: u64) -> usize {
        (lsn % self.image.data_bytes as u64) as usize
    }

    /// Returns `length` bytes at `offset`, or fewer at the end of the data area.
    fn bytes(&mut self, offset: usize, length: usize) -> &[u8] {
        let RingImage { file, data_bytes } = self.image;
        let end = (offset + length).min(*data_bytes);
        if offset < self.chunk_offset || end > self.chunk_offset + self.chunk.len() {
            let first = offset - offset % PAGE_BYTES;
            let last = end.max(first + CHUNK_BYTES).next_multiple_of(PAGE_BYTES);
            self.chunk_offset = first;
            self.chunk.resize(last.min(*data_bytes) - first, 0);
            let read = |into: &mut [u8], at: usize| {
                file.read_exact_at(into, DATA_OFFSET_BYTES + at as u64)
            };
            if read(&mut self.chunk, first).is_err() {
                for (page, at) in self
                    .chunk
                    .chunks_mut(PAGE_BYTES)
                    .zip((first..).step_by(PAGE_BYTES))
                {
                    if read(page, at).is_err() {
                        page.fill(0);
                        self.bad_pages.insert(at);
                    }
                }
            }
        }
        &self.chunk[offset - self.chunk_offset..end - self.chunk_offset]
    }

    fn header(&mut self, lsn: u64) -> &[u8] {
        self.bytes(self.offset(lsn), HEADER_BYTES)
    }

    /// Returns the valid record at `lsn` without its payload, if there is one that ends at or before `limit`.
    fn record(&mut self, lsn: u64, limit: u64) -> Option<record::Found<'static>> {
        let (codec, offset) = (self.codec, self.offset(lsn));
        let total_bytes = record::claimed_bytes(self.header(lsn), codec, lsn)?;
        if offset + total_bytes > self.image.data_bytes || total_bytes as u64 > limit - lsn {
            return None;
        }
        // The declared size may be wrong, so a large record is checked before it is held in memory.
        if total_bytes > CHUNK_BYTES && !self.has_valid_checksum(lsn) {
            return None;
        }
        let found = record::decode(self.bytes(offset, total_bytes), codec, lsn)?;
        Some(record::Found {
            payload: &[],
            ..found
        })
    }

    fn has_valid_checksum(&mut self, lsn: u64) -> bool {
        let (expected, covered) = record::checksum(self.header(lsn));
        let (offset, mut crc) = (self.offset(lsn), self.codec.seed);
        for at in covered.clone().step_by(CHUNK_BYTES) {
            crc = ::crc32c::crc32c_append(
                crc,
                self.bytes(offset + at, CHUNK_BYTES.min(covered.end - at)),
            );
        }
        crc == expected
    }

    /// Returns whether an unreadable page could be the reason that `record` found nothing at `lsn`.
    ///
    /// Checks the first bytes at `lsn`. If they look like the header of a record at that LSN, checks the whole length
    /// that the header declares.
    fn unreadable_at(&mut self, lsn: u64) -> bool {
        let (codec, first) = (self.codec, self.offset(lsn));
        let claimed = record::claimed_bytes(self.header(lsn), codec, lsn);
        let pages = first - first % PAGE_BYTES..first + claimed.unwrap_or(ALIGN_BYTES);
        self.bad_pages.range(pages).next().is_some()
    }

    /// Returns all valid records of the generation, at any position in the ring.
    fn records(mut self) -> impl Iterator<Item = record::Found<'static>> + 'a {
        (0..self.image.data_bytes)
            .step_by(ALIGN_BYTES)
            .filter_map(move |offset| {
                let header = self.bytes(offset, HEADER_BYTES);
                let lsn = u64::from_le_bytes(header.get(24..32)?.try_into().ok()?);
                if self.offset(lsn) != offset {
                    return None;
                }
                self.record(lsn, u64::MAX)
            })
    }
}

/// Scans the segment bytes `data`, which start at `lsn`. Returns the end LSN, the number of records, a description of
/// the corruption or None, and the size in bytes of the valid records after the end.
#[pyfunction]
pub fn log_scan(py: Python<'_>, data: &[u8], lsn: u64, generation: u64, seed: u32) -> Scan {
    let codec = Codec { generation, seed };
    py.detach(|| {
        let limit = lsn.saturating_add(data.len() as u64);
        let (end, count, unknown) = walk(|at| &data[(at - lsn) as usize..], codec, lsn, limit);
        if unknown.is_some() {
            return (end, count, unknown, 0);
        }
        let slots = ((end - lsn) as usize..data.len()).step_by(ALIGN_BYTES);
        let found =
            slots.filter_map(|offset| record::decode(&data[offset..], codec, lsn + offset as u64));
        let (corrupt, torn_bytes) = classify_tail(found, end);
        (end, count, corrupt, torn_bytes)
    })
}

/// Returns (term, index, kind, payload) for the entry at each of `lsns` in `data`, which starts at `lsn`. Raises
/// `LogCorrupt` if one of those positions holds no valid entry.
#[pyfunction]
pub fn log_extract<'py>(
    py: Python<'py>,
    data: &[u8],
    lsn: u64,
    generation: u64,
    seed: u32,
    lsns: Vec<u64>,
) -> PyResult<Vec<Entry<'py>>> {
    let codec = Codec { generation, seed };
    let entry = |at: &u64| {
        let found = at
            .checked_sub(lsn)
            .and_then(|offset| data.get(offset as usize..))
            .and_then(|bytes| record::decode(bytes, codec, *at))
            .filter(|found| found.record_type == record::ENTRY)
            .ok_or_else(|| LogCorrupt::new_err(format!("no valid entry at LSN {at}")))?;
        Ok((
            found.term,
            found.index,
            found.kind,
            PyBytes::new(py, found.payload),
        ))
    };
    lsns.iter().map(entry).collect()
}
