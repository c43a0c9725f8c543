//! Python bindings for the Bolt reader and writer. Items are passed in batches, and the GIL is released during I/O.

use std::fs::File;
use std::path::PathBuf;

use pyo3::create_exception;
use pyo3::exceptions::{PyException, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::PyBytes;

use super::reader::{ReadError, Reader};
use super::writer::Writer;

create_exception!(
    _engine,
    BoltError,
    PyException,
    "A file cannot be read: (kind, text)."
);

impl From<ReadError> for PyErr {
    fn from(read_error: ReadError) -> Self {
        let kind = match &read_error {
            ReadError::Io(_) => "",
            ReadError::Foreign(_) => "foreign",
            ReadError::Newer(_) => "newer",
            ReadError::Truncated(_) => "truncated",
            ReadError::Damaged(_) => "damaged",
        };
        match read_error {
            ReadError::Io(error) => error.into(),
            other => BoltError::new_err((kind, other.to_string())),
        }
    }
}

type PyItem<'py> = (Bound<'py, PyBytes>, Bound<'py, PyBytes>);

#[pyclass(frozen)]
pub struct BoltReader(Reader<File>);

#[pymethods]
impl BoltReader {
    #[new]
    #[pyo3(signature = (path, length=None))]
    fn new(py: Python<'_>, path: PathBuf, length: Option<u64>) -> PyResult<Self> {
        py.detach(|| {
            let file = File::open(path)?;
            let there = file.metadata()?.len();
            let length = length.map_or(there, |length| length.min(there));
            Ok(BoltReader(Reader::open(file, length)?))
        })
    }

    #[getter]
    fn used_bytes(&self) -> u64 {
        self.0.used_bytes()
    }

    fn buckets<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        let found = py.detach(|| self.0.buckets())?;
        Ok(found.iter().map(|name| PyBytes::new(py, name)).collect())
    }

    fn read<'py>(
        &self,
        py: Python<'py>,
        bucket: &[u8],
        start: &[u8],
        limit_bytes: usize,
    ) -> PyResult<Vec<PyItem<'py>>> {
        let found = py.detach(|| self.0.read(bucket, start, limit_bytes))?;
        let items = found.unwrap_or_default();
        let item =
            |(key, value): &(Vec<u8>, Vec<u8>)| (PyBytes::new(py, key), PyBytes::new(py, value));
        Ok(items.iter().map(item).collect())
    }
}

#[pyclass]
pub struct BoltWriter(Option<Writer>);

fn already_finished() -> PyErr {
    PyRuntimeError::new_err("the writer has already finished the file")
}

#[pymethods]
impl BoltWriter {
    #[new]
    #[pyo3(signature = (*, counts_only=false))]
    fn new(counts_only: bool) -> Self {
        BoltWriter(Some(Writer::new(counts_only)))
    }

    fn begin(&mut self, bucket: &[u8]) -> PyResult<()> {
        let writer = self.0.as_mut().ok_or_else(already_finished)?;
        writer.begin(bucket).map_err(PyValueError::new_err)
    }

    fn add<'py>(
        &mut self,
        py: Python<'py>,
        items: Vec<(PyBackedBytes, PyBackedBytes)>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let writer = self.0.as_mut().ok_or_else(already_finished)?;
        for (key, value) in &items {
            writer.add(key, value).map_err(PyValueError::new_err)?;
        }
        Ok(PyBytes::new(py, &writer.take()))
    }

    fn finish<'py>(
        &mut self,
        py: Python<'py>,
    ) -> PyResult<(Bound<'py, PyBytes>, Bound<'py, PyBytes>, u64)> {
        let (first, last, size) = self.0.take().ok_or_else(already_finished)?.finish();
        Ok((PyBytes::new(py, &first), PyBytes::new(py, &last), size))
    }
}
