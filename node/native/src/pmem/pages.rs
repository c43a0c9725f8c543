//! Writes to a log file in pieces of one page.
//!
//! Linux may cache a large write in one large folio. Each later write to that folio then counts as a write of all of it
//! in `/proc/PID/io`. A loop in Python would wait for the GIL after every page.

use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use rustix::io::Errno;
use std::os::fd::{BorrowedFd, RawFd};

const PAGE_BYTES: u64 = 4096;

fn write_all(file: BorrowedFd<'_>, mut data: &[u8], mut offset: u64) -> Result<(), Errno> {
    while !data.is_empty() {
        let piece_bytes = data.len().min((PAGE_BYTES - offset % PAGE_BYTES) as usize);
        match rustix::io::pwrite(file, &data[..piece_bytes], offset) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => (data, offset) = (&data[written..], offset + written as u64),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes all of `data` at `offset`, without the GIL.
#[pyfunction]
pub fn pwrite_pages(py: Python<'_>, fd: RawFd, data: &[u8], offset: u64) -> PyResult<()> {
    let outcome = if fd < 0 {
        Err(Errno::BADF)
    } else {
        // SAFETY: `fd` is not -1, and the caller keeps it open during the call, as for `os.pwrite`.
        let file = unsafe { BorrowedFd::borrow_raw(fd) };
        py.detach(|| write_all(file, data, offset))
    };
    outcome.map_err(|error| {
        let code = error.raw_os_error();
        let text = error.to_string();
        let suffix = format!(" (os error {code})");
        PyOSError::new_err((code, text.trim_end_matches(&suffix).to_owned()))
    })
}
