//! The load generator of `raftkv bench`: HTTP/2 clients in one thread, driven by a plan of request templates.
//!
//! The generator runs without the interpreter. Python builds a [`plan`], starts the thread, and reads the [`stats`]
//! periodically.
//!
//! - [`run`] is the thread's event loop, and [`http2`] implements one connection.
//! - [`clients`] tracks the calls in flight.
//! - [`choice`] picks the next operation and key, and [`beats`] schedules periodic calls.
//! - [`answers`] processes responses, and [`fields`] reads individual fields from them.
//! - [`positions`] holds calls until a stream has caught up with their responses.
//! - [`histogram`] records latencies.
//!
//! docs/decisions/0006-load-generator.md explains why the generator is in the engine's crate.

use pyo3::prelude::*;

mod answers;
mod beats;
mod choice;
mod clients;
mod fields;
mod histogram;
mod http2;
mod plan;
mod positions;
mod python;
mod run;
mod stats;

/// Adds this module's classes to the extension module.
pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    python::register(m)
}
