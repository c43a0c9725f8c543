//! The ring: writes batches of records to the mapping, with one fence per batch (D4).
//!
//! There is no head pointer. Recovery finds the end of the log by scanning the records. The data area starts after the
//! two header pages. A record at LSN x is stored at offset x modulo the size of that area. No record wraps around: a
//! pad record fills the space left before the end.
//!
//! An append stores the records and pads, flushes them, fences once, and only then advances `durable_lsn`.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use super::index::{self, Item, LogIndex};
use super::memory::{Flush, Memory};
use super::record::{self, ALIGN_BYTES, Codec, LogCorrupt};
use super::recorder::{Recorder, Recording};

create_exception!(
    _engine,
    RingFull,
    PyException,
    "The batch does not fit into the log buffer until more is drained to disk."
);

/// Size of one copy of the ring header. Two copies precede the data area.
pub const HEADER_PAGE_BYTES: u64 = 4096;
pub const DATA_OFFSET_BYTES: u64 = 2 * HEADER_PAGE_BYTES;
/// Writes of at least this many bytes release the GIL.
const DETACH_BYTES: usize = 64 << 10;
/// A record may occupy at most 1/`RECORD_PART` of the data area. A record and the pad before it then fit into a drained
/// ring at any log position.
const RECORD_PART: u64 = 2;

/// A contiguous part of a batch: its offset in the file and its range in the scratch buffer.
struct Piece {
    offset: usize,
    start: usize,
    end: usize,
}

/// A ring that is open for writing, for one log generation.
#[pyclass(frozen)]
pub struct Ring {
    memory: Mutex<Option<Memory>>,
    scratch: Mutex<Vec<u8>>,
    appending: AtomicBool,
    durable: AtomicU64,
    reclaimed: AtomicU64,
    fences: AtomicU64,
    file: File,
    data_bytes: u64,
    codec: Codec,
    map_sync: bool,
    flush: Flush,
}

/// A guard that clears the `appending` flag when dropped. The flag allows only one append at a time.
struct AppendGuard<'a>(&'a AtomicBool);

impl Drop for AppendGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

impl Ring {
    fn memory(&self) -> MutexGuard<'_, Option<Memory>> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn offset(&self, lsn: u64) -> u64 {
        DATA_OFFSET_BYTES + lsn % self.data_bytes
    }

    /// Computes the layout of a batch that starts at `lsn`. Returns the size in bytes of the pad before each record (0
    /// if none), and the end LSN.
    fn lay_out(
        &self,
        new_records: &[record::NewRecord<'_>],
        mut lsn: u64,
    ) -> PyResult<(Vec<u64>, u64)> {
        let mut pads = Vec::with_capacity(new_records.len());
        for new_record in new_records {
            let total = record::record_bytes(new_record.payload.len()) as u64;
            if total > self.data_bytes / RECORD_PART {
                return Err(PyValueError::new_err(format!(
                    "a record of {total} bytes is larger than half of the log buffer ({} bytes)",
                    self.data_bytes
                )));
            }
            let left = self.data_bytes - lsn % self.data_bytes;
            let pad = if total > left { left } else { 0 };
            pads.push(pad);
            lsn += pad + total;
        }
        Ok((pads, lsn))
    }

    /// Encodes a batch into `out`. Returns the contiguous pieces to store, and the LSN and size of each record.
    fn encode(
        &self,
        out: &mut Vec<u8>,
        new_records: &[record::NewRecord<'_>],
        pads: &[u64],
        start: u64,
    ) -> (Vec<Piece>, Vec<(u64, usize)>) {
        let mut places = Vec::with_capacity(new_records.len());
        let mut pieces = Vec::with_capacity(2);
        let (mut lsn, mut piece_lsn, mut piece_start) = (start, start, 0);
        for (new_record, pad) in new_records.iter().zip(pads) {
            if *pad > 0 {
                out.extend_from_slice(&record::encode_pad(self.codec, *pad as usize, lsn, start));
                pieces.push(Piece {
                    offset: self.offset(piece_lsn) as usize,
                    start: piece_start,
                    end: out.len(),
                });
                lsn += pad;
                (piece_lsn, piece_start) = (lsn, out.len());
            }
            let at = out.len();
            record::encode(out, self.codec, new_record, lsn, start);
            places.push((lsn, out.len() - at));
            lsn += (out.len() - at) as u64;
            if lsn % self.data_bytes == 0 {
                pieces.push(Piece {
                    offset: self.offset(piece_lsn) as usize,
                    start: piece_start,
                    end: out.len(),
                });
                (piece_lsn, piece_start) = (lsn, out.len());
            }
        }
        if out.len() > piece_start {
            pieces.push(Piece {
                offset: self.offset(piece_lsn) as usize,
                start: piece_start,
                end: out.len(),
            });
        }
        (pieces, places)
    }

    /// Stores and flushes `pieces`, then fences. On return, the bytes are as durable as the medium allows.
    fn write(&self, bytes: &[u8], pieces: &[Piece]) -> PyResult<()> {
        let mut guard = self.memory();
        let memory = guard
            .as_mut()
            .ok_or_else(|| PyRuntimeError::new_err("the log buffer is closed"))?;
        for piece in pieces {
            memory.store(piece.offset, &bytes[piece.start..piece.end]);
        }
        for piece in pieces {
            memory.flush(piece.offset, piece.end - piece.start);
        }
        memory.fence();
        self.fences.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reads the bytes in the LSN range [lo, hi) from the ring file with `read()`.
    fn read(&self, lo: u64, hi: u64) -> std::io::Result<Vec<u8>> {
        let mut bytes = vec![0; (hi - lo) as usize];
        let mut done = 0;
        while done < bytes.len() {
            let lsn = lo + done as u64;
            let part = ((self.data_bytes - lsn % self.data_bytes) as usize).min(bytes.len() - done);
            self.file
                .read_exact_at(&mut bytes[done..done + part], self.offset(lsn))?;
            done += part;
        }
        Ok(bytes)
    }
}

impl Ring {
    /// Reads the complete, valid records from `lo` up to `hi`. The contents of pad records are zeroed.
    fn read_records(&self, lo: u64, hi: u64) -> std::io::Result<Vec<u8>> {
        let mut bytes = self.read(lo, hi)?;
        let whole = clean_records(&mut bytes, self.codec, lo);
        bytes.truncate(whole);
        Ok(bytes)
    }
}

/// Returns the length of the prefix of `bytes` that consists of complete, valid records, and zeroes the contents of the
/// pad records in it. `bytes` starts at `lsn`.
fn clean_records(bytes: &mut [u8], codec: Codec, lsn: u64) -> usize {
    let mut offset = 0;
    while offset < bytes.len() {
        let Some(found) = record::decode(&bytes[offset..], codec, lsn + offset as u64) else {
            break;
        };
        let (record_type, total) = (found.record_type, found.total_bytes);
        if record_type == record::PAD {
            bytes[offset + record::HEADER_BYTES..offset + total].fill(0);
        }
        offset += total;
    }
    offset
}

#[pymethods]
impl Ring {
    /// Maps the ring file at `path`, which must be complete and zeroed after its headers.
    ///
    /// The generation's first record will be at `start_lsn`. Set `flush` to None to use the best available flush
    /// instruction, or to "none" if the CPU caches are persistent (eADR).
    #[new]
    #[pyo3(signature = (path, size_bytes, generation, seed, start_lsn, flush = None))]
    fn new(
        path: std::path::PathBuf,
        size_bytes: u64,
        generation: u64,
        seed: u32,
        start_lsn: u64,
        flush: Option<&str>,
    ) -> PyResult<Self> {
        let align = ALIGN_BYTES as u64;
        if size_bytes <= DATA_OFFSET_BYTES
            || !size_bytes.is_multiple_of(align)
            || !start_lsn.is_multiple_of(align)
        {
            return Err(PyValueError::new_err(
                "the log buffer's size and LSN must be multiples of 64 bytes, and the size must exceed the headers",
            ));
        }
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(path)?;
        if file.metadata()?.len() != size_bytes {
            return Err(PyValueError::new_err(
                "the log buffer file has an unexpected size",
            ));
        }
        let flush = match flush {
            Some("none") => Flush::None,
            Some(_) => return Err(PyValueError::new_err("flush must be None or \"none\"")),
            None => Flush::detect(),
        };
        let memory = Memory::map(&file, size_bytes as usize, flush)?;
        let map_sync = memory.map_sync;
        Ok(Ring {
            memory: Mutex::new(Some(memory)),
            scratch: Mutex::default(),
            appending: AtomicBool::new(false),
            durable: AtomicU64::new(start_lsn),
            reclaimed: AtomicU64::new(start_lsn),
            fences: AtomicU64::new(0),
            file,
            data_bytes: size_bytes - DATA_OFFSET_BYTES,
            codec: Codec { generation, seed },
            map_sync,
            flush,
        })
    }

    /// Appends a batch of (type, kind, term, index, payload) records and adds it to `index`. Returns its start and end
    /// LSN.
    ///
    /// The batch takes one fence and is durable on return. Only one append may run at a time.
    ///
    /// Raises `RingFull` if the batch does not fit. Raises `ValueError` if it cannot follow the current log or a record
    /// is too large. In both cases, nothing is written.
    fn append(
        &self,
        py: Python<'_>,
        records: &Bound<'_, PyAny>,
        index: &LogIndex,
    ) -> PyResult<(u64, u64)> {
        if self.appending.swap(true, Ordering::Acquire) {
            return Err(PyRuntimeError::new_err(
                "two threads are appending to the log buffer concurrently",
            ));
        }
        let _guard = AppendGuard(&self.appending);
        let items = index::items(records)?;
        let new_records = items
            .iter()
            .map(Item::new_record)
            .collect::<PyResult<Vec<_>>>()?;
        index.check(&new_records)?;
        let start = self.durable.load(Ordering::Acquire);
        let (pads, end) = self.lay_out(&new_records, start)?;
        let held = end - self.reclaimed.load(Ordering::Acquire);
        if held > self.data_bytes {
            return Err(RingFull::new_err(format!(
                "the log buffer of {} bytes would hold {held} bytes not yet on disk",
                self.data_bytes
            )));
        }
        if new_records.is_empty() {
            return Ok((start, end));
        }
        let mut scratch =
            std::mem::take(&mut *self.scratch.lock().unwrap_or_else(PoisonError::into_inner));
        scratch.clear();
        let (pieces, places) = self.encode(&mut scratch, &new_records, &pads, start);
        // The holder of the `memory` lock never waits for the GIL, so it is safe to take that lock with or without the
        // GIL.
        if scratch.len() >= DETACH_BYTES {
            py.detach(|| self.write(&scratch, &pieces))?;
        } else {
            self.write(&scratch, &pieces)?;
        }
        index.extend(&new_records, &places)?;
        self.durable.store(end, Ordering::Release);
        *self.scratch.lock().unwrap_or_else(PoisonError::into_inner) = scratch;
        Ok((start, end))
    }

    /// Stores, flushes and fences one header copy (0 or 1).
    fn store_header(&self, py: Python<'_>, copy: u64, header: &[u8]) -> PyResult<()> {
        if copy > 1 || header.len() as u64 > HEADER_PAGE_BYTES {
            return Err(PyValueError::new_err(
                "the header copy must be 0 or 1, and at most one page long",
            ));
        }
        let piece = Piece {
            offset: (copy * HEADER_PAGE_BYTES) as usize,
            start: 0,
            end: header.len(),
        };
        py.detach(|| self.write(header, &[piece]))
    }

    /// Returns complete, valid records from `lo` up to at most `hi`, for the drain to write to a segment.
    ///
    /// The result has at most `max_bytes`, unless the first record is larger. The contents of pad records are zeroed.
    /// Raises `LogCorrupt` if no valid record starts at `lo`.
    fn copy_out<'py>(
        &self,
        py: Python<'py>,
        lo: u64,
        hi: u64,
        max_bytes: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let bytes = py.detach(|| {
            let bytes = self.read_records(lo, hi.min(lo + max_bytes))?;
            if !bytes.is_empty() {
                return Ok(bytes);
            }
            // The first record may be larger than `max_bytes`. Retry with the maximum record size.
            self.read_records(lo, hi.min(lo + self.data_bytes / RECORD_PART))
        });
        let bytes = bytes.map_err(PyErr::from)?;
        if bytes.is_empty() && lo < hi {
            return Err(LogCorrupt::new_err(format!(
                "the log buffer holds no valid record at LSN {lo}"
            )));
        }
        Ok(PyBytes::new(py, &bytes))
    }

    /// Returns the raw bytes in [lo, hi). The caller must validate them, because that space may have been reused in the
    /// meantime.
    fn read_raw<'py>(&self, py: Python<'py>, lo: u64, hi: u64) -> PyResult<Bound<'py, PyBytes>> {
        if hi < lo || hi - lo > self.data_bytes {
            return Err(PyValueError::new_err("the range is outside the log buffer"));
        }
        let bytes = py.detach(|| self.read(lo, hi))?;
        Ok(PyBytes::new(py, &bytes))
    }

    /// Releases the space below `lsn` for reuse. Call this only after those bytes are on disk and both the manifest and
    /// the ring header record that (D6).
    fn set_reclaimed(&self, lsn: u64) -> PyResult<()> {
        if lsn < self.reclaimed.load(Ordering::Acquire)
            || lsn > self.durable.load(Ordering::Acquire)
        {
            return Err(PyValueError::new_err(
                "the reclaimed LSN must not decrease or exceed the durable LSN",
            ));
        }
        self.reclaimed.store(lsn, Ordering::Release);
        Ok(())
    }

    /// Starts recording stores, flushes and fences, for crash tests. Returns the `Recording`.
    fn record(&self) -> PyResult<Recording> {
        let mut base = vec![0; (DATA_OFFSET_BYTES + self.data_bytes) as usize];
        self.file.read_exact_at(&mut base, 0)?;
        let recorder = Arc::new(Mutex::new(Recorder::new(base)));
        let mut guard = self.memory();
        let memory = guard
            .as_mut()
            .ok_or_else(|| PyRuntimeError::new_err("the log buffer is closed"))?;
        memory.record(Arc::clone(&recorder));
        Ok(Recording::new(recorder))
    }

    /// Unmaps the ring. Later appends fail. Data that was durable stays durable.
    fn close(&self) {
        *self.memory() = None;
    }

    #[getter]
    fn durable_lsn(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }
    #[getter]
    fn reclaimed_lsn(&self) -> u64 {
        self.reclaimed.load(Ordering::Acquire)
    }
    #[getter]
    fn data_bytes(&self) -> u64 {
        self.data_bytes
    }
    /// Number of fences so far, including those for header writes.
    #[getter]
    fn fences(&self) -> u64 {
        self.fences.load(Ordering::Relaxed)
    }
    #[getter]
    fn map_sync(&self) -> bool {
        self.map_sync
    }
    /// The flush instruction in use: "clwb", "clflushopt", "clflush" or "none".
    #[getter]
    fn flush(&self) -> &'static str {
        self.flush.name()
    }
}
