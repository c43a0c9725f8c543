//! The Python bindings, which `_engine.pyi` documents, and the conversion of a batch.

mod batch;
pub(super) mod engine;
