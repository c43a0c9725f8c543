//! Limits the memory of idle client connections (`max_connection_memory_bytes`).
//!
//! The operator uses the same port as the clients, and nothing identifies it before its first call. A few connections
//! above the limit therefore get a *trial*, in which Python can exempt them (`Engine.keep_callers`). Any other trial is
//! drained, and its address gets no further one for a while. Rejected clients therefore cannot occupy all trials.

use super::event_loop::{Connection, Reactor};
use crate::transport::net::timers::Timer;
use crate::transport::queues::counters::{Counters, add, sub};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The memory of an idle HTTP/2 connection with TLS, including its socket in the kernel.
const TLS_CONNECTION_BYTES: u64 = 48 << 10;
const PLAINTEXT_CONNECTION_BYTES: u64 = TLS_CONNECTION_BYTES / 4;
const MAX_TRIALS: usize = 128;
const MAX_TRIALS_PER_ADDRESS: usize = 4;
/// A trial is drained after this time, and closed after twice this time.
const TRIAL_TIME: Duration = Duration::from_millis(2500);
/// How long an address gets no trial after one of its trials has expired.
const BACKOFF: Duration = Duration::from_secs(60);

fn connection_bytes(uses_tls: bool) -> u64 {
    match uses_tls {
        true => TLS_CONNECTION_BYTES,
        false => PLAINTEXT_CONNECTION_BYTES,
    }
}

fn fits(counters: &Counters, more_bytes: u64) -> bool {
    let max_bytes = counters.max_connection_memory_bytes.load(Ordering::Relaxed);
    let used_bytes = counters.connection_memory_bytes.load(Ordering::Relaxed);
    max_bytes == 0 || used_bytes + more_bytes <= max_bytes
}

/// Returns whether one more client connection is within the limit.
pub fn has_room(counters: &Counters, uses_tls: bool) -> bool {
    fits(counters, connection_bytes(uses_tls))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Serving,
    Draining,
    Kept,
}

/// The client's IP address, or `None` on a Unix socket.
type Address = Option<IpAddr>;

/// The connections that were accepted above the limit.
#[derive(Default)]
pub(super) struct Trials {
    by_token: HashMap<usize, (Address, Stage)>,
    /// The rate at which trials can expire bounds this table.
    backoff_until: HashMap<Address, Instant>,
}

impl Trials {
    pub(super) fn may_start(&self, address: Address, now: Instant) -> bool {
        let is_backing_off = self.backoff_until.get(&address).is_some_and(|at| *at > now);
        let of_address = || self.by_token.values().filter(|(of, _)| *of == address);
        !is_backing_off
            && self.by_token.len() < MAX_TRIALS
            && of_address().count() < MAX_TRIALS_PER_ADDRESS
    }

    /// Lets a connection stay. It keeps its place among the trials, which bounds the number of such connections.
    pub(super) fn keep(&mut self, token: usize) {
        if let Some((_, stage @ Stage::Serving)) = self.by_token.get_mut(&token) {
            *stage = Stage::Kept;
        }
    }

    pub(super) fn forget(&mut self, token: usize) {
        self.by_token.remove(&token);
    }

    fn expire(&mut self, token: usize, address: Address, now: Instant) {
        self.by_token.insert(token, (address, Stage::Draining));
        self.backoff_until.retain(|_, at| *at > now);
        self.backoff_until.insert(address, now + BACKOFF);
    }
}

impl Reactor {
    /// Updates the total with a connection's memory. On a port that serves both, only the first byte reveals plaintext.
    pub(super) fn count_connection_memory(&mut self, token: usize) {
        if let Some(slot) = self.connections.get_mut(token)
            && let Connection::Client(client) = &mut slot.connection
        {
            let bytes = connection_bytes(client.socket().uses_tls());
            if bytes != client.idle_bytes {
                let gauge = &self.context.exchange.counters.connection_memory_bytes;
                add(gauge, bytes);
                sub(gauge, std::mem::replace(&mut client.idle_bytes, bytes));
            }
        }
    }

    pub(super) fn start_trial(&mut self, token: usize, serial: u64, address: Address) {
        self.trials
            .by_token
            .insert(token, (address, Stage::Serving));
        self.schedule_trial(token, serial);
    }

    fn schedule_trial(&mut self, token: usize, serial: u64) {
        let at = self.context.now + TRIAL_TIME;
        self.context.timers.set(at, Timer::Trial { token, serial });
    }

    /// Drains or closes a connection whose trial has expired, unless the limit has room for it by now.
    pub(super) fn trial_timer(&mut self, token: usize, serial: u64) {
        let Some(slot) = self.connections.get_mut(token) else {
            return;
        };
        let Connection::Client(client) = &mut slot.connection else {
            return;
        };
        let trial = self.trials.by_token.get(&token);
        let (Some(&(address, stage)), true) = (trial, client.serial == serial) else {
            return;
        };
        let counters = &self.context.exchange.counters;
        match stage {
            Stage::Kept => {}
            Stage::Draining => self.close(token),
            Stage::Serving if fits(counters, 0) => self.trials.forget(token),
            Stage::Serving => {
                count_rejection(counters);
                client.begin_drain(&mut self.context);
                Self::mark_dirty(&mut self.dirty, token, slot);
                self.trials.expire(token, address, self.context.now);
                self.schedule_trial(token, serial);
            }
        }
    }
}

pub(super) fn count_rejection(counters: &Counters) {
    add(&counters.connections_rejected_for_memory, 1);
    add(&counters.connections_rejected, 1);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: usize) -> Address {
        Some(IpAddr::from([10, 0, 0, number as u8]))
    }

    #[test]
    fn trials_are_limited_in_total_and_for_each_address() {
        let (mut trials, now) = (Trials::default(), Instant::now());
        for token in 0..MAX_TRIALS {
            let of = address(token / MAX_TRIALS_PER_ADDRESS);
            assert!(trials.may_start(of, now));
            trials.by_token.insert(token, (of, Stage::Serving));
        }
        assert!(!trials.may_start(address(200), now));
        trials.forget(0);
        assert!(trials.may_start(address(200), now));
        assert!(!trials.may_start(address(1), now));
    }

    #[test]
    fn an_address_whose_trial_has_expired_backs_off() {
        let (mut trials, now) = (Trials::default(), Instant::now());
        trials.expire(0, address(1), now);
        trials.forget(0);
        assert!(!trials.may_start(address(1), now + BACKOFF / 2));
        assert!(trials.may_start(address(1), now + BACKOFF));
        trials.expire(1, address(2), now + BACKOFF);
        assert_eq!(trials.backoff_until.len(), 1);
    }
}
