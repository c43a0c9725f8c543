//! Decides which thread runs the reactor's rounds: the I/O thread, or the Python thread that calls `poll`.
//!
//! A handoff between two threads costs about 20 microseconds on an idle machine, mostly for the wake-up. A single call
//! pays for two handoffs: to Python and back. There are therefore two modes, and [`Pace`] selects one after each poll:
//!
//! - **Inline**: `poll` runs the rounds itself. It executes Python's commands, writes, and waits for the kernel. This
//!   mode is used while little arrives at a time and Python's turns (its work between two polls) are short, because
//!   parallelism gains nothing then.
//! - **Threaded**: the I/O thread runs the rounds in parallel with Python. This mode is used under load.
//!
//! At most one thread holds the reactor. The holder and the mode change under one lock ([`State`]), so that neither
//! thread can wait for the other forever. In threaded mode, the I/O thread always holds the reactor. In inline mode, it
//! sleeps and checks periodically. If the caller has stayed out of `poll` for too long, it is in a long turn and the
//! I/O thread takes over. No socket waits much longer than that timeout. In an idle process, a timer replaces the
//! periodic checks ([`super::watchdog`]).

use super::event_loop::Reactor;
use super::watchdog::Watchdog;
use crate::locks::lock;
use crate::transport::queues::exchange::{Deferral, Exchange, Health};
use crate::transport::queues::inbox::Inbox;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The policy for choosing between inline and threaded mode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ModePolicy {
    Auto,
    Thread,
    Inline,
}

impl ModePolicy {
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "auto" => Some(ModePolicy::Auto),
            "thread" => Some(ModePolicy::Thread),
            "inline" => Some(ModePolicy::Inline),
            _ => None,
        }
    }
}

/// Exponential moving averages of the arrivals per poll, and of the time that the caller spent between polls.
struct Pace {
    arrivals: f64,
    turn_seconds: f64,
}

impl Pace {
    /// Weight of the newest sample in an average. About the last ten samples matter.
    const NEWEST: f64 = 0.1;
    /// Hysteresis thresholds: inline mode starts below the first value and ends above the second.
    const ARRIVALS: (f64, f64) = (6.0, 16.0);
    const TURN_SECONDS: (f64, f64) = (0.001, 0.003);

    pub fn new() -> Self {
        Pace {
            arrivals: 0.0,
            turn_seconds: 0.0,
        }
    }

    fn record_turn(&mut self, turn: Duration) {
        self.turn_seconds += (turn.as_secs_f64() - self.turn_seconds) * Self::NEWEST;
    }

    fn leaves(&mut self, arrivals: usize) {
        self.arrivals += (arrivals as f64 - self.arrivals) * Self::NEWEST;
    }

    fn wants_inline(&self, inline: bool) -> bool {
        let bound = |(begin, end)| if inline { end } else { begin };
        self.arrivals < bound(Self::ARRIVALS) && self.turn_seconds < bound(Self::TURN_SECONDS)
    }
}

/// The thread that currently holds the reactor.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    NoThread,
    IoThread,
    Poller,
}

/// State shared by the I/O thread and the polling thread.
struct State {
    holder: Holder,
    /// A shutdown has been requested. The I/O thread performs it, and rounds never run inline again.
    ending: bool,
    watchdog: Watchdog,
}

pub struct Driver {
    exchange: Arc<Exchange>,
    choice: ModePolicy,
    /// The I/O thread takes over the reactor if the caller has not returned to `poll` within this timeout.
    takeover_timeout: Duration,
    /// Only the current holder locks this. `None` once the reactor has stopped.
    reactor: Mutex<Option<Reactor>>,
    /// `Exchange::inline` is written under this lock, too.
    state: Mutex<State>,
    changed: Condvar,
    pace: Mutex<Pace>,
}

impl Driver {
    pub fn new(
        exchange: Arc<Exchange>,
        reactor: Reactor,
        choice: ModePolicy,
        takeover_timeout: Duration,
    ) -> Self {
        Driver {
            exchange,
            choice,
            takeover_timeout,
            reactor: Mutex::new(Some(reactor)),
            state: Mutex::new(State {
                holder: Holder::NoThread,
                ending: false,
                watchdog: Watchdog::new(),
            }),
            changed: Condvar::new(),
            pace: Mutex::new(Pace::new()),
        }
    }

    // Methods for the I/O thread.

    /// Runs the I/O thread until shutdown or failure.
    pub fn run(&self) {
        let health = match catch_unwind(AssertUnwindSafe(|| self.rounds())) {
            Ok(Ok(())) => Health::Stopped,
            _ => Health::Failed,
        };
        lock(&self.reactor).take();
        self.set_inline(false);
        self.release();
        self.exchange.set_health(health);
    }

    fn rounds(&self) -> io::Result<()> {
        loop {
            self.take_over();
            if self.threaded_rounds()? {
                return Ok(());
            }
            self.release();
        }
    }

    /// Acquires the reactor for the I/O thread. Sleeps as long as rounds run inline and the caller returns to `poll` in
    /// time.
    fn take_over(&self) {
        let mut state = lock(&self.state);
        loop {
            let inline = self.exchange.inline();
            if state.holder == Holder::NoThread
                && (!inline || self.exchange.time_since_poll() >= self.takeover_timeout)
            {
                self.exchange.set_inline(false);
                state.holder = Holder::IoThread;
                return;
            }
            // A poll that is in progress takes the lock before it returns, and then starts the timer.
            let is_in_poll = inline
                && state.holder == Holder::Poller
                && self.exchange.time_since_poll().is_zero();
            if let Some(alarm) = state.watchdog.check(is_in_poll) {
                drop(state);
                alarm.wait();
                state = lock(&self.state);
                state.watchdog.woke();
                continue;
            }
            let rested = self.changed.wait_timeout(state, self.takeover_timeout);
            state = rested.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Runs rounds on the I/O thread. Returns false when the mode switches to inline, and true when shutdown is
    /// complete.
    fn threaded_rounds(&self) -> io::Result<bool> {
        let mut held = lock(&self.reactor);
        let Some(reactor) = held.as_mut() else {
            return Err(io::Error::other(
                "the engine's I/O loop failed on the polling thread",
            ));
        };
        while !self.exchange.inline() {
            if reactor.done() {
                reactor.close_all();
                return Ok(true);
            }
            reactor.round(None)?;
        }
        Ok(false)
    }

    /// Releases the reactor. The polling thread does this after every poll, and wakes the I/O thread only if that
    /// thread has to take over.
    fn release(&self) {
        let mut state = lock(&self.state);
        let by = std::mem::replace(&mut state.holder, Holder::NoThread);
        drop(state);
        if by == Holder::IoThread || !self.exchange.inline() {
            self.changed.notify_all();
        }
    }

    // Methods for the polling thread.

    /// Waits for an arrival, a wake-up or the timeout. Then swaps the shared inbox with `inbox`, which must be empty.
    pub fn poll(&self, inbox: &mut Inbox, timeout: Duration, deferral: Deferral) {
        self.exchange.defer(deferral);
        let deadline = Instant::now().checked_add(timeout);
        let turn = self.exchange.time_since_poll();
        self.exchange.enter_poll();
        lock(&self.state).watchdog.poll_began();
        lock(&self.pace).record_turn(turn);
        if self.exchange.inline() {
            self.run_inline(deadline);
        }
        // After inline rounds, this does not wait. It does wait if the I/O thread has taken over in the meantime.
        let left = deadline.map_or(timeout, |at| at.saturating_duration_since(Instant::now()));
        self.exchange.take_inbox(inbox, left);
        self.choose(inbox.count);
        self.exchange.leaves();
        lock(&self.state).watchdog.poll_ended(self.takeover_timeout);
    }

    /// Executes the submitted commands and writes their output now, if they would otherwise wait for the next poll.
    pub fn flush(&self) {
        if self.exchange.inline() && self.exchange.has_commands() {
            self.with_reactor(|reactor| {
                reactor.run_commands();
                Ok(())
            });
        }
    }

    fn run_inline(&self, deadline: Option<Instant>) {
        self.with_reactor(|reactor| self.inline_rounds(reactor, deadline));
    }

    /// Runs `act` on the reactor, or does nothing in threaded mode. An error or panic stops the engine, as it does in
    /// the I/O thread.
    fn with_reactor(&self, act: impl FnOnce(&mut Reactor) -> io::Result<()>) {
        if !self.take_inline() {
            return;
        }
        let mut held = lock(&self.reactor);
        let outcome = catch_unwind(AssertUnwindSafe(|| match held.as_mut() {
            Some(reactor) => act(reactor),
            None => Ok(()),
        }));
        let failed = !matches!(outcome, Ok(Ok(())));
        if failed {
            held.take();
        }
        drop(held);
        if failed {
            self.exchange.set_health(Health::Failed);
            self.set_inline(false);
        }
        self.release();
    }

    /// Acquires the reactor for the polling thread, waiting for the I/O thread to finish its round if necessary.
    /// Returns false if rounds no longer run inline.
    fn take_inline(&self) -> bool {
        let mut state = lock(&self.state);
        while self.exchange.inline() {
            if state.holder == Holder::NoThread {
                state.holder = Holder::Poller;
                return true;
            }
            let waited = self.changed.wait(state);
            state = waited.unwrap_or_else(PoisonError::into_inner);
        }
        false
    }

    fn inline_rounds(&self, reactor: &mut Reactor, deadline: Option<Instant>) -> io::Result<()> {
        reactor.run_commands();
        loop {
            let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
            let arrived = self.exchange.has_arrived();
            let limit = match arrived {
                true => Duration::ZERO,
                false => left
                    .unwrap_or(Duration::MAX)
                    .min(self.exchange.deferred_for()),
            };
            reactor.round(Some(limit))?;
            if arrived || limit.is_zero() || self.exchange.has_arrived() || !self.exchange.inline()
            {
                return Ok(());
            }
        }
    }

    fn choose(&self, arrivals: usize) {
        let inline = self.exchange.inline();
        let mut pace = lock(&self.pace);
        pace.leaves(arrivals);
        let wanted = match self.choice {
            ModePolicy::Auto => pace.wants_inline(inline),
            ModePolicy::Thread => false,
            ModePolicy::Inline => true,
        };
        drop(pace);
        if wanted != inline && self.exchange.health() == Health::Running {
            self.set_inline(wanted);
            if wanted {
                self.exchange.wake_io(); // makes the I/O thread release the reactor
            }
        }
    }

    fn set_inline(&self, inline: bool) {
        let mut state = lock(&self.state);
        self.exchange.set_inline(inline && !state.ending);
        state.watchdog.wake();
        drop(state);
        self.changed.notify_all();
    }

    /// Switches permanently to threaded mode, for shutdown. The I/O thread sees all commands submitted before this
    /// call.
    pub fn end(&self) {
        lock(&self.state).ending = true;
        self.set_inline(false);
        self.exchange.wake_io(); // makes a poll that waits inline release the reactor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(pace: &mut Pace, polls: usize, arrivals: usize, turn: Duration) {
        for _ in 0..polls {
            pace.leaves(arrivals);
            pace.record_turn(turn);
        }
    }

    #[test]
    fn few_arrivals_and_short_turns_are_served_inline() {
        let mut pace = Pace::new();
        assert!(pace.wants_inline(false));
        after(&mut pace, 100, 1, Duration::from_micros(200));
        assert!(pace.wants_inline(false) && pace.wants_inline(true));
        after(&mut pace, 100, 200, Duration::from_micros(200));
        assert!(!pace.wants_inline(true));
        after(&mut pace, 100, 1, Duration::from_micros(200));
        assert!(pace.wants_inline(false));
        after(&mut pace, 100, 1, Duration::from_millis(10));
        assert!(!pace.wants_inline(true));
    }

    #[test]
    fn in_between_it_stays_as_it_is() {
        let mut pace = Pace::new();
        after(&mut pace, 100, 10, Duration::from_micros(200));
        assert!(pace.wants_inline(true) && !pace.wants_inline(false));
        let mut pace = Pace::new();
        after(&mut pace, 100, 1, Duration::from_millis(2));
        assert!(pace.wants_inline(true) && !pace.wants_inline(false));
    }
}
