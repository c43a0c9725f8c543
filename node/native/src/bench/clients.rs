//! The simulated clients of a load: their current calls, their captured values, and how those are patched into the next
//! request.

use super::choice::{Choice, key_digits, long_varint};
use super::fields;
use super::plan::{Capture, Memory, Patch, Plan, When};

#[derive(Default)]
pub struct Client {
    pub link: usize,
    pub operation: usize,
    pub key: u64,
    /// Index of the current key's captured number in `Clients::numbers`.
    pub slot: usize,
    /// The intended start time of the call, in nanoseconds since the run's origin.
    pub intended: u64,
    pub deadline: u64,
    pub stream_id: u32,
    /// Id of the stream that stays open for this client's calls, or 0 if there is none.
    pub kept_stream: u32,
    pub busy: bool,
    pub answer: Vec<u8>,
    pub number: u64,
    pub bytes: Vec<u8>,
}

/// A response buffer with a larger capacity is freed after use.
pub const KEPT_ANSWER_BYTES: usize = 64 << 10;

pub struct Clients {
    pub all: Vec<Client>,
    /// The captured number of each key, with one block of keys per `Operation::memory`.
    pub numbers: Vec<u64>,
}

impl Clients {
    pub fn patch(
        &self,
        client: usize,
        patch: &Patch,
        plan: &Plan,
        choice: &mut Choice,
        intended: u64,
        message: &mut [u8],
    ) {
        let state = &self.all[client];
        let (at, length) = patch.span(plan.keys.digits);
        let into = &mut message[at..at + length];
        match *patch {
            Patch::Key { offset, .. } => {
                let number = (state.key + offset) % choice.space;
                key_digits(number, length, !plan.keys.ordered, into);
            }
            Patch::Random { .. } => {
                for chunk in into.chunks_mut(8) {
                    chunk.copy_from_slice(&choice.random().to_le_bytes()[..chunk.len()]);
                }
            }
            Patch::Stamp { .. } => {
                into[..8].copy_from_slice(&plan.seed.to_be_bytes());
                into[8..].copy_from_slice(&intended.to_be_bytes());
            }
            Patch::KeyNumber { .. } => long_varint(self.numbers[state.slot], into),
            Patch::ClientNumber { .. } => long_varint(state.number, into),
            Patch::ClientBytes { .. } => {
                let n = length.min(state.bytes.len());
                into[..n].copy_from_slice(&state.bytes[..n]);
            }
        }
    }

    pub fn remember(&mut self, client: usize, capture: &Capture, hit: bool) {
        let wanted = match capture.when {
            When::Always => true,
            When::Hit => hit,
            When::Miss => !hit,
        };
        if !wanted {
            return;
        }
        let state = &mut self.all[client];
        let message = state.answer.get(5..).unwrap_or_default();
        match capture.to {
            Memory::ClientNumber => state.number = fields::number(message, &capture.path),
            Memory::ClientBytes => {
                let bytes = fields::bytes(message, &capture.path)
                    .unwrap_or_default()
                    .to_vec();
                state.bytes = bytes;
            }
            Memory::KeyNumber => {
                // Responses for one key may arrive in any order, and the newest number is the largest. A missing number
                // means that the key does not exist.
                let number = fields::number(message, &capture.path);
                let slot = &mut self.numbers[state.slot];
                *slot = if number == 0 { 0 } else { number.max(*slot) };
            }
        }
    }

    /// Returns the follow-up operation to the call that this client has just completed, if one applies.
    pub fn follower(&self, client: usize, plan: &Plan) -> Option<usize> {
        let state = &self.all[client];
        let (path, next) = plan.operations[state.operation].follow.as_ref()?;
        let message = state.answer.get(5..)?;
        // Captured bytes whose length differs from the template's would produce a different request.
        let fits = plan.operations[*next].patches.iter().all(|patch| {
            !matches!(patch, Patch::ClientBytes { length, .. } if *length != state.bytes.len())
        });
        (fits && fields::number(message, path) != 0).then_some(*next)
    }
}
