//! The Python bindings, which `_engine.pyi` documents, and the conversion of a batch.

pub mod batch;
pub mod engine;
