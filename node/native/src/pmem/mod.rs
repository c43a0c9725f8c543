//! Log storage: checksummed records and the persistent memory that holds them.
//!
//! Theory of operation. A log is a sequence of records. Each record is aligned to 64 bytes and addressed by its log
//! sequence number (LSN), a byte position that only increases.
//!
//! - [`record`] encodes records, and checks whether given bytes hold a valid record for an LSN.
//! - [`memory`] is the only code that accesses a mapping, through store, flush and fence. An optional recorder beneath
//!   those operations tracks the states that a power failure could leave at any moment.
//! - [`ring`] writes batches to the mapping. A record's offset is its LSN modulo the size of the data area. No record
//!   wraps around, and each batch takes one fence.
//! - [`image`] reads a ring back and finds the end of the log. It uses `read()`, so that a poisoned cache line causes
//!   an error instead of a signal.
//! - [`index`] holds the resulting state: the location of each entry, and the latest hard state, configuration and
//!   marks.
//! - [`pages`] writes to a log file in pieces of one page.
//!
//! Entry payloads are opaque to this module.

use pyo3::prelude::*;

#[cfg(any(fuzzing, test))]
pub mod fuzz;
mod image;
mod index;
mod memory;
mod pages;
mod probe;
mod record;
mod recorder;
mod ring;

/// Adds this module's classes and functions to the extension module.
pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add("RingFull", m.py().get_type::<ring::RingFull>())?;
    m.add("LogCorrupt", m.py().get_type::<record::LogCorrupt>())?;
    m.add_class::<index::LogIndex>()?;
    m.add_class::<ring::Ring>()?;
    m.add_class::<recorder::Recording>()?;
    m.add_class::<image::RingImage>()?;
    m.add_function(wrap_pyfunction!(record::crc32c, m)?)?;
    m.add_function(wrap_pyfunction!(index::log_encode, m)?)?;
    m.add_function(wrap_pyfunction!(image::log_scan, m)?)?;
    m.add_function(wrap_pyfunction!(image::log_extract, m)?)?;
    m.add_function(wrap_pyfunction!(pages::pwrite_pages, m)?)?;
    m.add_function(wrap_pyfunction!(probe::probe_map_sync, m)?)?;
    m.add_function(wrap_pyfunction!(probe::probe_dax, m)?)?;
    m.add_function(wrap_pyfunction!(probe::probe_flush, m)?)?;
    Ok(())
}
