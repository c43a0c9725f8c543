//! Probes for the persistent-memory capabilities of the CPU and of a file system.

use std::ffi::CString;
use std::fs::OpenOptions;
use std::os::unix::ffi::OsStrExt;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use super::memory::{Flush, Memory};

/// The attribute that `statx` reports for a file whose data is accessed without a page cache.
const STATX_ATTR_DAX: u64 = 0x0020_0000;
const PAGE_BYTES: usize = 4096;

/// Returns whether the file system allows a `MAP_SYNC` mapping of the file at `path`, which must have at least 4096
/// bytes.
#[pyfunction]
pub fn probe_map_sync(path: std::path::PathBuf) -> PyResult<bool> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    if file.metadata()?.len() < PAGE_BYTES as u64 {
        return Err(PyValueError::new_err(
            "the file to be mapped is shorter than a page",
        ));
    }
    Ok(Memory::map(&file, PAGE_BYTES, Flush::None)?.map_sync)
}

/// Returns whether the file at `path` is in DAX state, which means that its data is accessed directly and not through
/// the page cache.
#[pyfunction]
pub fn probe_dax(path: std::path::PathBuf) -> PyResult<bool> {
    let path = CString::new(path.as_os_str().as_bytes())
        .map_err(|_| PyValueError::new_err("the path contains a zero byte"))?;
    // SAFETY: `statx` is a plain C structure, for which all zeros is a valid value.
    let mut seen: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path is NUL-terminated and outlives the call. The output structure has the correct type.
    let rc = unsafe {
        libc::statx(
            libc::AT_FDCWD,
            path.as_ptr(),
            0,
            libc::STATX_BASIC_STATS,
            &mut seen,
        )
    };
    if rc != 0 {
        return Err(std::io::Error::last_os_error().into());
    }
    Ok(seen.stx_attributes & STATX_ATTR_DAX != 0)
}

/// Returns the instruction that writes cache lines back on this CPU: "clwb", "clflushopt", "clflush" or "none".
#[pyfunction]
pub fn probe_flush() -> &'static str {
    Flush::detect().name()
}
