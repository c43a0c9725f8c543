//! RaftKV's native engine.
//!
//! The engine has six modules, none of which depends on etcd or Raft concepts:
//!
//! - [`transport`] implements HTTP/2, gRPC framing, HTTP/1.1, TLS and peer links. It passes batches of events to Python
//!   and accepts batches of replies.
//! - [`pmem`] maps persistent memory, and stores, flushes and fences log records in it.
//! - [`bolt`] reads and writes Bolt database files.
//! - [`checksums`] verifies stored keys and values.
//! - [`lz4`] compresses values.
//! - [`bench`] generates load against other servers.

use pyo3::prelude::*;

mod bench;
mod bolt;
mod checksums;
#[cfg(any(fuzzing, test))]
pub mod fuzzing;
mod locks;
mod lz4;
mod panics;
mod pmem;
mod transport;

/// Initializes the extension module `raftkv_node._engine`.
#[pymodule]
fn _engine(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add("__version__", env!("CARGO_PKG_VERSION"))?;
    panics::install_nonblocking_hook();
    transport::register(m)?;
    pmem::register(m)?;
    bolt::register(m)?;
    checksums::register(m)?;
    lz4::register(m)?;
    bench::register(m)?;
    Ok(())
}
