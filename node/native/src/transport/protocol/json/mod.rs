//! Descriptor-driven conversion between protobuf and JSON. [`read`] parses requests, and [`print`] formats responses.

pub mod print;
pub mod read;
#[cfg(any(fuzzing, test))]
pub mod samples;
