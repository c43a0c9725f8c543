//! Checksums of stored keys and values. `_engine.pyi` documents the Python interface.
//!
//! All functions keep the GIL, and none runs Python code while it holds a lock.

mod list;

use std::sync::{LazyLock, Mutex, MutexGuard};

use crc32fast::Hasher;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use list::{ID_BYTES, Id, List, id_bytes, mix, number, record_sum};

type Bytes<'py> = Bound<'py, PyBytes>;

fn crc(parts: &[&[u8]]) -> u32 {
    static EMPTY: LazyLock<Hasher> = LazyLock::new(Hasher::new);
    let mut hasher = EMPTY.clone();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

fn parse_id(key: &[u8]) -> Option<Id> {
    (key.len() == ID_BYTES).then(|| number(key))
}

/// Returns the lowest id whose bytes sort at or after `key`, which may have any length.
fn bound(key: &[u8]) -> Id {
    let length = key.len().min(ID_BYTES);
    (number(&key[..length]) << (8 * (ID_BYTES - length))) + Id::from(key.len() > ID_BYTES)
}

pyo3::create_exception!(raftkv_node._engine, KeyOrderError, PyValueError);

fn out_of_order() -> PyErr {
    KeyOrderError::new_err("a key is malformed or out of order")
}

#[pyfunction]
fn item_sum(table: &[u8], key: &[u8], value: &[u8]) -> u64 {
    mix((u64::from(crc(&[table, key])) << 32) | u64::from(crc(&[value])))
}

#[pyclass(module = "raftkv_node._engine")]
struct TableSum {
    table: Option<Vec<u8>>,
    last_key: Vec<u8>,
    #[pyo3(get)]
    sum: u64,
}

#[pymethods]
impl TableSum {
    #[new]
    fn new(table: Option<Vec<u8>>) -> Self {
        Self {
            table,
            last_key: Vec::new(),
            sum: 0,
        }
    }

    fn add<'py>(&mut self, pair: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let (key, value): (&[u8], &[u8]) = pair.extract()?;
        if key <= &self.last_key[..] {
            return Err(out_of_order());
        }
        key.clone_into(&mut self.last_key);
        self.sum = self.sum.wrapping_add(match &self.table {
            Some(table) => item_sum(table, key, value),
            None => record_sum(parse_id(key).ok_or_else(out_of_order)?, crc(&[value])),
        });
        Ok(pair)
    }
}

#[pyclass(frozen, module = "raftkv_node._engine")]
#[derive(Default)]
struct ChecksumList(Mutex<List>);

impl ChecksumList {
    fn list(&self) -> MutexGuard<'_, List> {
        self.0
            .lock()
            .expect("an earlier operation on the checksum list panicked")
    }
}

#[pymethods]
impl ChecksumList {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    fn __len__(&self) -> usize {
        self.list().count
    }

    fn __contains__(&self, id: &[u8]) -> bool {
        parse_id(id).is_some_and(|id| self.list().get(id).is_some())
    }

    #[getter]
    fn sum(&self) -> u64 {
        self.list().sum
    }

    fn sum_from(&self, start: &[u8]) -> u64 {
        self.list().sum_from(bound(start))
    }

    fn add<'py>(&self, pair: Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let (key, value): (&[u8], &[u8]) = pair.extract()?;
        let added = parse_id(key).is_some_and(|id| self.list().push(id, crc(&[value])));
        added.then_some(pair).ok_or_else(out_of_order)
    }

    fn remove(&self, ids: Vec<Bytes<'_>>) {
        let mut ids: Vec<_> = ids
            .iter()
            .filter_map(|id| parse_id(id.as_bytes()))
            .collect();
        ids.sort_unstable();
        self.list().remove(&ids);
    }

    fn mismatches(&self, ids: Vec<Bytes<'_>>, records: Vec<Option<Bytes<'_>>>) -> Vec<usize> {
        let list = self.list();
        let matches = |i: usize| {
            let expected = list.get(parse_id(ids.get(i)?.as_bytes())?)?;
            Some(expected == crc(&[records[i].as_ref()?.as_bytes()]))
        };
        (0..records.len())
            .filter(|&i| matches(i) != Some(true))
            .collect()
    }

    fn ids(&self, start: &[u8], end: &[u8], limit: usize) -> Vec<[u8; ID_BYTES]> {
        let (list, end) = (self.list(), bound(end));
        list.ids(bound(start))
            .take_while(|&id| id < end)
            .take(limit)
            .map(id_bytes)
            .collect()
    }

    fn load_block(&self, key: &[u8], block: &[u8]) -> bool {
        parse_id(key).is_some_and(|first| self.list().load(first, block))
    }

    fn blocks(&self, start: &[u8], limit: usize) -> Vec<([u8; ID_BYTES], Vec<u8>)> {
        let list = self.list();
        list.blocks(bound(start))
            .take(limit)
            .map(|(first, data)| (id_bytes(first), data.to_vec()))
            .collect()
    }

    fn take_changes(&self) -> Vec<([u8; ID_BYTES], Option<Vec<u8>>)> {
        let mut list = self.list();
        let changed = std::mem::take(&mut list.changed).into_iter();
        changed
            .map(|first| (id_bytes(first), list.block(first).map(<[u8]>::to_vec)))
            .collect()
    }

    fn forget_changes(&self) {
        self.list().changed.clear();
    }
}

pub fn register(m: &Bound<'_, PyModule>) -> PyResult<()> {
    m.add("KeyOrderError", m.py().get_type::<KeyOrderError>())?;
    m.add_class::<ChecksumList>()?;
    m.add_class::<TableSum>()?;
    m.add_function(wrap_pyfunction!(item_sum, m)?)
}
