//! The transport: HTTP/2 with gRPC framing, plain HTTP/1.1, TLS and peer links, with a batch interface to Python.
//!
//! One event loop ([`reactor`]) owns every socket. A round is one iteration of that loop. Rounds run on the I/O thread
//! or on the thread that polls ([`driver`]). Python's threads exchange data with the loop through two queues
//! ([`shared`]). Python fetches everything that has arrived in one call, and returns lists of replies. Neither side
//! waits for the other, and no round needs the GIL. A unary call takes this path:
//!
//! ```text
//! kernel ─ sock ─ h2 (nghttp2) ─ serve: Call in the slab ─ Inbox ═ poll ═► Python
//! kernel ◄ sock ◄ h2 (nghttp2) ◄ serve: Call in the slab ◄ Outbox ◄ reply ═ Python
//! ```
//!
//! The other modules:
//!
//! - [`client`] handles one client connection, and [`serve`] interprets its streams as calls.
//! - [`calls`] stores the calls, [`intake`] decides which of them wait, and [`answer`] completes them.
//! - [`partial`] limits the memory of the requests that are still arriving.
//! - [`callers`] records the connection of each call.
//! - [`reports`] reports the end of slow and audited calls.
//! - [`links`] manages the outbound connections to peers.
//! - [`http1`], [`grpc`], [`gzip`] and [`peer`] implement wire formats.
//! - [`wheel`] holds the timers.
//! - [`descriptors`] decides which connections are accepted, and [`failures`] records TLS and protocol errors.
//! - [`scope`] limits what a listener serves.
//! - [`stream`] is a TCP or Unix socket, and [`tls`] encrypts it.
//! - [`gateway`] converts JSON requests over plain HTTP to calls, using [`json`].
//! - [`wire`] is the response interface that HTTP/1.1 and HTTP/2 share.
//! - [`python`] holds the Python bindings, which `_engine.pyi` documents.

use pyo3::prelude::*;

mod answer;
mod batch;
mod callers;
mod calls;
mod client;
mod descriptors;
mod driver;
pub mod failures;
#[cfg(any(fuzzing, test))]
pub mod fuzz;
mod gateway;
mod gauge;
mod grpc;
mod gzip;
pub mod h2;
mod http1;
mod intake;
mod json;
mod links;
mod partial;
mod peer;
mod python;
mod reactor;
mod reports;
mod scope;
mod serve;
mod shared;
pub mod sock;
pub mod stream;
pub mod tls;
mod wheel;
mod wire;

/// Adds this module's classes and constants to the extension module.
pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    python::register(m)
}
