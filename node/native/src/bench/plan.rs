//! The description of a load: calls with request templates, and long-lived streams.
//!
//! The generator has no knowledge of any service's messages. The plan supplies the request bytes and the offsets at
//! which keys, values and captured numbers are inserted. It also supplies the field numbers to read from responses.

use crate::bench::fields::Path;
use crate::bench::positions::Wait;
use crate::transport::net::tls::ClientTls;
use std::net::SocketAddr;
use std::time::Duration;

/// A fixed-length value that is written into a request body at offset `at` before it is sent.
#[derive(Clone, Copy, Debug)]
pub enum Patch {
    /// The number of the call's key plus `offset`, in hexadecimal digits.
    Key { at: usize, offset: u64 },
    /// Random bytes.
    Random { at: usize, length: usize },
    /// The run's seed and the call's intended start time, 8 bytes each. They identify and time the events that echo the
    /// value.
    Stamp { at: usize },
    /// The number captured for the key, as a ten-byte varint.
    KeyNumber { at: usize },
    /// The number captured for the client, as a ten-byte varint.
    ClientNumber { at: usize },
    /// The bytes captured for the client.
    ClientBytes { at: usize, length: usize },
}

/// Maximum number of keys with per-key state. Each key takes eight bytes.
const MAX_REMEMBERED_KEYS: u64 = 10_000_000;
pub const VARINT_BYTES: usize = 10;
pub const STAMP_BYTES: usize = 16;

impl Patch {
    /// Returns the offset and the length of the bytes that this patch overwrites.
    pub fn span(&self, digits: usize) -> (usize, usize) {
        match *self {
            Patch::Key { at, .. } => (at, digits),
            Patch::Random { at, length } | Patch::ClientBytes { at, length } => (at, length),
            Patch::Stamp { at } => (at, STAMP_BYTES),
            Patch::KeyNumber { at } | Patch::ClientNumber { at } => (at, VARINT_BYTES),
        }
    }
}

/// The responses to which a capture applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    Always,
    /// Responses in which the operation's `verdict` field is non-zero.
    Hit,
    Miss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    KeyNumber,
    ClientNumber,
    ClientBytes,
}

/// A response field whose value is saved for later requests.
#[derive(Clone, Debug)]
pub struct Capture {
    pub when: When,
    pub to: Memory,
    pub path: Path,
}

/// The schedule of a call that repeats periodically for each of a set of keys, like a heartbeat.
#[derive(Clone, Copy, Debug)]
pub struct Beat {
    pub period: Duration,
    /// Maximum random delay that is added to each period.
    pub jitter: Duration,
    /// The call is made for each key number below this value.
    pub keys: u64,
    /// A key counts as lost if it has no successful call for this long.
    pub lost_after: Option<Duration>,
}

/// A unary call, or one request and its response on a stream.
#[derive(Clone, Debug)]
pub struct Operation {
    pub method: usize,
    /// Relative frequency among the randomly chosen operations. 0 for an operation that is only a follow-up or has a
    /// `beat`.
    pub weight: u64,
    pub beat: Option<Beat>,
    /// Selects the per-key number that the operation reads and writes. Operations with the same value share that
    /// number.
    pub memory: u64,
    pub body: Vec<u8>,
    pub patches: Vec<Patch>,
    /// A response field that is zero if the call returned OK but did not have its intended effect. Such a call is a
    /// miss, and any other successful call is a hit.
    pub verdict: Option<Path>,
    pub captures: Vec<Capture>,
    /// A response field and an operation. If the field is non-zero, that operation runs next, immediately and on the
    /// same key.
    pub follow: Option<(Path, usize)>,
    /// Whether some of the calls use new keys (see `Keys::fresh_per_mille`).
    pub creates: bool,
    /// Number of events that each hit is expected to cause, summed over all streams.
    pub events: u64,
    /// Whether to reuse the client's previous key instead of choosing one.
    pub same_key: bool,
    /// Whether each client sends these requests on one long-lived stream. Each request gets one response message.
    pub on_stream: bool,
}

impl Operation {
    pub fn reads_answer(&self) -> bool {
        self.on_stream
            || self.verdict.is_some()
            || !self.captures.is_empty()
            || self.follow.is_some()
    }

    pub fn uses_key_numbers(&self) -> bool {
        let reads = |p: &Patch| matches!(p, Patch::KeyNumber { .. });
        let writes = |c: &Capture| c.to == Memory::KeyNumber;
        self.patches.iter().any(reads) || self.captures.iter().any(writes)
    }
}

/// A long-lived streaming call that receives events.
#[derive(Clone, Debug)]
pub struct Stream {
    pub method: usize,
    pub messages: Vec<Vec<u8>>,
    /// A response field that is non-zero in a readiness message. The stream is ready after `ready_count` such messages.
    pub ready: Path,
    pub ready_count: u64,
    /// A response field that is non-zero in a message that reports a cancellation.
    pub failed: Path,
    /// The response field that echoes a `Patch::Stamp`, once per event.
    pub stamp: Path,
}

/// The key space of a load, and how keys are chosen from it.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Number of keys. Keys are numbered from 0.
    pub space: u64,
    pub digits: usize,
    /// Whether keys are chosen in numerical order instead of at random.
    pub sequential: bool,
    /// Whether keys sort in the order of their numbers. Otherwise they are scattered.
    pub ordered: bool,
    /// Number of calls per 1,000 that use a new key, for operations with `creates` set.
    pub fresh_per_mille: u64,
}

pub struct Endpoint {
    pub address: SocketAddr,
    pub authority: String,
    pub tls: Option<ClientTls>,
}

/// The initial value of a key's captured number.
#[derive(Clone, Copy, Debug)]
pub struct Remembered {
    pub memory: u64,
    pub key: u64,
    pub number: u64,
}

pub struct Plan {
    pub endpoints: Vec<Endpoint>,
    pub token: Option<String>,
    pub connections: usize,
    pub clients: usize,
    pub total: Option<u64>,
    pub duration: Option<Duration>,
    /// Calls per second, for an open loop. If `None`, each client sends its next call when the previous one has
    /// completed.
    pub rate: Option<f64>,
    pub call_timeout: Duration,
    pub dial_timeout: Duration,
    /// How long to wait for events after the last call.
    pub drain_timeout: Duration,
    pub keys: Keys,
    pub methods: Vec<String>,
    pub operations: Vec<Operation>,
    pub streams: Vec<Stream>,
    pub wait: Option<Wait>,
    /// Initial values of the per-key numbers.
    pub remembered: Vec<Remembered>,
    pub seed: u64,
}

impl Plan {
    /// Returns the index of the method `path`, and adds the method if it is new.
    pub fn method(&mut self, path: &str) -> usize {
        if let Some(at) = self.methods.iter().position(|known| known == path) {
            return at;
        }
        self.methods.push(path.to_owned());
        self.methods.len() - 1
    }

    /// Returns whether any operation is periodic. In that case, no operations are chosen by weight.
    pub fn has_beats(&self) -> bool {
        self.operations.iter().any(|one| one.beat.is_some())
    }

    /// Returns the wait that follows each response to `operation`, if there is one.
    pub fn wait_after(&self, operation: usize) -> Option<&Wait> {
        self.wait.as_ref().filter(|one| one.operation == operation)
    }

    /// Returns the index of the stream for which `client` waits. The plan must have a stream.
    pub fn stream_of(&self, client: usize) -> usize {
        client % self.streams.len()
    }

    /// Returns how many captured numbers each key has.
    pub fn memories(&self) -> u64 {
        let used = self.operations.iter().map(|one| one.memory + 1);
        used.max().unwrap_or(1)
    }

    /// Returns the index of the captured number `memory` of `key` in `Clients::numbers`.
    pub fn slot(&self, memory: u64, key: u64) -> usize {
        (memory * self.keys.space + key) as usize
    }

    /// Validates the plan. Returns a description of the first problem, or `None` if the plan is valid.
    pub fn problem(&self) -> Option<String> {
        if self.endpoints.is_empty() || self.connections == 0 || self.clients == 0 {
            return Some("a load needs an endpoint, a connection and a client".into());
        }
        if !self.has_beats() && self.operations.iter().all(|one| one.weight == 0) {
            return Some("a load needs an operation with a weight".into());
        }
        if let Some(wait) = &self.wait
            && (self.streams.is_empty() || wait.operation >= self.operations.len())
        {
            return Some("a wait for a stream needs a stream and an existing operation".into());
        }
        if self.keys.space == 0 || self.keys.digits == 0 || self.keys.digits > 16 {
            return Some("the key space needs at least one key and 1 to 16 digits".into());
        }
        if self.keys.digits < 16 && self.keys.space > 1 << (4 * self.keys.digits) {
            return Some(format!(
                "{} keys do not fit into {} digits",
                self.keys.space, self.keys.digits
            ));
        }
        if self
            .remembered
            .iter()
            .any(|one| one.key >= self.keys.space || one.memory >= self.memories())
        {
            return Some("cannot remember a number for a key outside the key space".into());
        }
        for one in &self.operations {
            if let Some(beat) = &one.beat {
                if beat.keys > self.keys.space || beat.keys > MAX_REMEMBERED_KEYS {
                    return Some("a periodic call uses keys outside the key space".into());
                }
                if beat.period.is_zero() {
                    return Some("a periodic call needs a positive period".into());
                }
            }
            if one.uses_key_numbers() && self.keys.space > MAX_REMEMBERED_KEYS {
                return Some(format!(
                    "a load that remembers keys supports at most {MAX_REMEMBERED_KEYS} keys"
                ));
            }
            if one.uses_key_numbers() && one.creates && self.keys.fresh_per_mille > 0 {
                return Some("a load that remembers keys cannot create new ones".into());
            }
            for patch in &one.patches {
                let (at, length) = patch.span(self.keys.digits);
                if at
                    .checked_add(length)
                    .is_none_or(|end| end > one.body.len())
                {
                    return Some(format!("{patch:?} is outside the request body"));
                }
            }
            if one
                .follow
                .as_ref()
                .is_some_and(|(_, next)| *next >= self.operations.len())
            {
                return Some("an operation names a follow-up operation that does not exist".into());
            }
        }
        None
    }
}
