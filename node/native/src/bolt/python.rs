//! Python bindings for the Bolt reader and writer. Items are passed in batches, and the GIL is released during I/O.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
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

impl BoltWriter {
    fn open(&mut self) -> PyResult<&mut Writer> {
        self.0
            .as_mut()
            .ok_or_else(|| PyRuntimeError::new_err("the writer has already finished the file"))
    }
}

/// Converts a writer error to a Python exception. Invalid input becomes `ValueError`, because it is not an I/O error.
fn to_py_error(error: std::io::Error) -> PyErr {
    if error.kind() == std::io::ErrorKind::InvalidInput {
        PyValueError::new_err(error.to_string())
    } else {
        error.into()
    }
}

#[pymethods]
impl BoltWriter {
    #[new]
    fn new(path: PathBuf) -> PyResult<Self> {
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        Ok(BoltWriter(Some(Writer::new(file)?)))
    }

    fn begin(&mut self, py: Python<'_>, bucket: &[u8]) -> PyResult<()> {
        let writer = self.open()?;
        py.detach(|| writer.begin(bucket)).map_err(to_py_error)
    }

    fn add(&mut self, py: Python<'_>, items: Vec<(PyBackedBytes, PyBackedBytes)>) -> PyResult<()> {
        let writer = self.open()?;
        let written = py.detach(|| {
            items
                .iter()
                .try_for_each(|(key, value)| writer.add(key, value))
        });
        written.map_err(to_py_error)
    }

    fn finish(&mut self, py: Python<'_>) -> PyResult<u64> {
        self.open()?;
        let writer = self.0.take();
        py.detach(|| writer.map_or(Ok(0), Writer::finish))
            .map_err(to_py_error)
    }
}
