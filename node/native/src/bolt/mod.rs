//! Reads and writes Bolt files, the single-file B+ tree format of Go's Bolt database.
//!
//! Theory of operation. A file consists of pages of equal size. Two of them are meta pages ([`page::Meta`]). Of those
//! with a valid checksum, the one with the later transaction is current. It points to the root page of the tree of
//! named buckets, and each bucket is a tree itself. A page whose contents do not fit continues in the overflow pages
//! that follow it.
//!
//! [`writer`] encodes a file from sorted items. It returns leaves as they fill up, and keeps only the page being filled
//! for each higher level. Memory use therefore does not grow with the file. The meta pages at the start of the file are
//! known only at the end, so a caller that streams the file first makes a pass that only counts pages.
//!
//! [`reader`] treats the file as untrusted, and returns an error for one that is truncated, damaged or crafted. It
//! checks every page number, count and length, and no scan visits more pages than the file has. It uses `read()` and
//! never a mapping, so that a file that shrinks during the read causes an error instead of a signal.
//!
//! Keys and values are opaque to this module.

use pyo3::prelude::*;

#[cfg(any(fuzzing, test))]
pub mod fuzz;
mod page;
mod python;
mod reader;
mod writer;

/// Adds this module's classes to the extension module.
pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add("BoltError", m.py().get_type::<python::BoltError>())?;
    m.add_class::<python::BoltReader>()?;
    m.add_class::<python::BoltWriter>()?;
    Ok(())
}
