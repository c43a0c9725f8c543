//! The recorder: a model of persistent memory for crash tests, beneath store, flush and fence.
//!
//! The recorder logs every store, flush and fence. For any moment, it can list the uncertain 8-byte words, which are
//! those not yet guaranteed to be durable. It can also compute the memory contents if any given subset of those words
//! had survived.
//!
//! A stored word may reach the medium at any time and in any order, because caches can evict lines at any time. The
//! word is guaranteed to be durable once a flush and then a fence have followed the store. The platform writes eight
//! aligned bytes atomically, and the model assumes nothing larger.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

pub const WORD_BYTES: usize = 8;
const LINE_BYTES: usize = 64;

#[derive(Debug)]
enum Event {
    Store { offset: usize, bytes: Vec<u8> },
    Flush { offset: usize, length: usize },
    Fence,
}

/// The recorded events, and the memory contents at the start of the recording.
#[derive(Debug, Default)]
pub struct Recorder {
    base: Vec<u8>,
    events: Vec<Event>,
}

impl Recorder {
    pub fn new(base: Vec<u8>) -> Self {
        Recorder {
            base,
            events: Vec::new(),
        }
    }
    pub fn store(&mut self, offset: usize, bytes: &[u8]) {
        self.events.push(Event::Store {
            offset,
            bytes: bytes.to_vec(),
        });
    }
    /// Records a flush. Consecutive flushes of adjacent lines are merged into one event. This reduces the number of
    /// crash points without losing a crash state, because a flush alone guarantees nothing.
    pub fn flush(&mut self, offset: usize, length: usize) {
        if let Some(Event::Flush {
            offset: first,
            length: so_far,
        }) = self.events.last_mut()
            && *first + *so_far == offset
        {
            *so_far += length;
            return;
        }
        self.events.push(Event::Flush { offset, length });
    }
    pub fn fence(&mut self) {
        self.events.push(Event::Fence);
    }

    /// Replays the first `at` events, skipping those of the kind `without`. Returns the durable memory contents, and
    /// the words that are not yet durable with their pending values, oldest first.
    fn replay(&self, at: usize, without: &str) -> Replay {
        let mut replay = Replay {
            memory: self.base.clone(),
            words: BTreeMap::new(),
        };
        for event in &self.events[..at.min(self.events.len())] {
            match event {
                Event::Store { offset, bytes } => replay.store(*offset, bytes),
                Event::Flush { offset, length } if without != "flush" => {
                    replay.flush(*offset, *length)
                }
                Event::Fence if without != "fence" => replay.fence(),
                Event::Flush { .. } | Event::Fence => {}
            }
        }
        replay
    }
}

/// A word that is not yet durable: the values stored since its last durable value, and how many of them were flushed.
#[derive(Default)]
struct Word {
    values: Vec<[u8; WORD_BYTES]>,
    flushed: usize,
}

struct Replay {
    memory: Vec<u8>,
    words: BTreeMap<usize, Word>,
}

impl Replay {
    fn current(&self, word: usize) -> [u8; WORD_BYTES] {
        match self.words.get(&word).and_then(|w| w.values.last()) {
            Some(value) => *value,
            None => self.memory[word * WORD_BYTES..][..WORD_BYTES]
                .try_into()
                .expect("a word"),
        }
    }

    fn store(&mut self, offset: usize, bytes: &[u8]) {
        let first = offset / WORD_BYTES;
        let last = (offset + bytes.len()).div_ceil(WORD_BYTES);
        for word in first..last {
            let mut value = self.current(word);
            let before = value;
            for (position, byte) in value.iter_mut().enumerate() {
                let at = word * WORD_BYTES + position;
                if at >= offset && at < offset + bytes.len() {
                    *byte = bytes[at - offset];
                }
            }
            if value != before {
                self.words.entry(word).or_default().values.push(value);
            }
        }
    }

    fn flush(&mut self, offset: usize, length: usize) {
        let first = offset / LINE_BYTES * LINE_BYTES / WORD_BYTES;
        let last = (offset + length).next_multiple_of(LINE_BYTES) / WORD_BYTES;
        for (_, word) in self.words.range_mut(first..last) {
            word.flushed = word.values.len();
        }
    }

    fn fence(&mut self) {
        let memory = &mut self.memory;
        self.words.retain(|position, word| {
            if word.flushed > 0 {
                memory[position * WORD_BYTES..][..WORD_BYTES]
                    .copy_from_slice(&word.values[word.flushed - 1]);
                word.values.drain(..word.flushed);
                word.flushed = 0;
            }
            !word.values.is_empty()
        });
    }
}

/// The stores, flushes and fences in a ring since `Ring.record` was called.
#[pyclass(frozen)]
pub struct Recording {
    recorder: Arc<Mutex<Recorder>>,
}

impl Recording {
    pub fn new(recorder: Arc<Mutex<Recorder>>) -> Self {
        Recording { recorder }
    }
    fn with<T>(&self, f: impl FnOnce(&Recorder) -> T) -> T {
        f(&self.recorder.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[pymethods]
impl Recording {
    /// Returns the number of events so far. A crash point is identified by the number of events before it.
    fn __len__(&self) -> usize {
        self.with(|r| r.events.len())
    }

    /// Returns one character per event: "s" for store, "f" for flush, "F" for fence.
    fn kinds(&self) -> String {
        self.with(|r| {
            r.events
                .iter()
                .map(|e| match e {
                    Event::Store { .. } => 's',
                    Event::Flush { .. } => 'f',
                    Event::Fence => 'F',
                })
                .collect()
        })
    }

    /// Returns the number of pending values of each word that is not yet durable after `at` events, in address order.
    ///
    /// If `without` is "flush" or "fence", events of that kind are skipped, to inject a bug.
    #[pyo3(signature = (at, without = ""))]
    fn uncertain(&self, at: usize, without: &str) -> Vec<usize> {
        self.with(|r| {
            r.replay(at, without)
                .words
                .values()
                .map(|w| w.values.len())
                .collect()
        })
    }

    /// Returns the memory contents after a power failure that follows `at` events.
    ///
    /// `choices[i]` selects the surviving value of word i of `uncertain`: 0 for its old value, n for its n-th pending
    /// value.
    #[pyo3(signature = (at, choices, without = ""))]
    fn image<'py>(
        &self,
        py: Python<'py>,
        at: usize,
        choices: Vec<usize>,
        without: &str,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let mut replay = self.with(|r| r.replay(at, without));
        if choices.len() != replay.words.len() {
            return Err(PyValueError::new_err(format!(
                "{} choices are needed",
                replay.words.len()
            )));
        }
        for ((position, word), choice) in replay.words.iter().zip(choices) {
            if choice > 0 {
                let value = word
                    .values
                    .get(choice - 1)
                    .ok_or_else(|| PyValueError::new_err("no such value of a word"))?;
                replay.memory[position * WORD_BYTES..][..WORD_BYTES].copy_from_slice(value);
            }
        }
        Ok(PyBytes::new(py, &replay.memory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_certain_only_after_flush_and_fence() {
        let mut recorder = Recorder::new(vec![0; 128]);
        recorder.store(0, &[1; 16]);
        recorder.fence();
        assert_eq!(
            recorder.replay(2, "").words.len(),
            2,
            "a fence without a flush makes nothing certain"
        );
        recorder.flush(0, 16);
        recorder.store(0, &[2; 8]);
        recorder.fence();
        let replay = recorder.replay(5, "");
        assert_eq!(
            replay.memory[..16],
            [1; 16],
            "the value at the flush is certain"
        );
        assert_eq!(replay.words.len(), 1, "the later store is not");
    }
}
