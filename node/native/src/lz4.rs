//! LZ4 compression of single values.
//!
//! A compressed value is its original length as a little-endian u32, followed by one LZ4 block. Both functions keep the
//! GIL. They take microseconds, and a thread that releases the GIL may wait much longer than that to get it back.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// Splits a compressed value into its original length and its block.
fn split(compressed: &[u8], max_bytes: usize) -> Result<(usize, &[u8]), String> {
    let Some((length, block)) = compressed.split_first_chunk() else {
        return Err("the length is missing".into());
    };
    match u32::from_le_bytes(*length) as usize {
        length if length <= max_bytes => Ok((length, block)),
        length => Err(format!("{length} bytes exceed the limit of {max_bytes}")),
    }
}

/// Decompresses a block, which must fill `out` exactly.
fn fill(out: &mut [u8], block: &[u8]) -> Result<(), String> {
    match lz4_flex::block::decompress_into(block, out) {
        Ok(n) if n == out.len() => Ok(()),
        Ok(n) => Err(format!("it has {n} bytes instead of {}", out.len())),
        Err(error) => Err(error.to_string()),
    }
}

#[pyfunction]
fn lz4_compress(data: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(data)
}

#[pyfunction]
fn lz4_decompress<'py>(
    py: Python<'py>,
    compressed: &[u8],
    max_bytes: usize,
) -> PyResult<Bound<'py, PyBytes>> {
    let (length, block) = split(compressed, max_bytes).map_err(PyValueError::new_err)?;
    PyBytes::new_with(py, length, |out| {
        fill(out, block).map_err(PyValueError::new_err)
    })
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add_function(wrap_pyfunction!(lz4_compress, m)?)?;
    m.add_function(wrap_pyfunction!(lz4_decompress, m)?)
}
