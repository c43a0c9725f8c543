//! Lets the I/O thread sleep while a nearly idle caller runs the rounds inline.
//!
//! The I/O thread must notice a long turn of the caller. Under load it checks periodically, which costs the caller
//! nothing. In an idle process those checks would be most of the wake-ups. The I/O thread then becomes *dormant*, and
//! the caller runs a timer during each turn instead. That takes two system calls per turn, so dormancy ends after
//! [`DORMANT_POLLS`].

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// The I/O thread becomes dormant if at most this many polls have ended since its previous check.
const QUIET_POLLS: u32 = 3;
const DORMANT_POLLS: u32 = 200;

/// The timer on which a dormant I/O thread waits.
pub struct Alarm(OwnedFd);

impl Alarm {
    /// Blocks until the timer expires. May return early.
    pub fn wait(&self) {
        let _ = rustix::io::read(&self.0, &mut [0_u8; 8][..]);
    }

    /// Starts the timer. A zero duration stops it.
    fn set(&self, after: Duration) {
        let timespec = |duration: Duration| Timespec {
            tv_sec: duration.as_secs() as i64,
            tv_nsec: duration.subsec_nanos().into(),
        };
        let once = Itimerspec {
            it_interval: timespec(Duration::ZERO),
            it_value: timespec(after),
        };
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once);
    }
}

/// The state of dormancy. The driver's lock protects it.
pub struct Watchdog {
    /// `None` if the timer could not be created. The I/O thread then always checks periodically.
    alarm: Option<Arc<Alarm>>,
    is_dormant: bool,
    /// Polls that have ended since the I/O thread's last check.
    polls: u32,
}

impl Watchdog {
    pub fn new() -> Self {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC);
        Watchdog {
            alarm: timer.ok().map(|timer| Arc::new(Alarm(timer))),
            is_dormant: false,
            polls: 0,
        }
    }

    /// Records a check by the I/O thread. Returns the alarm to wait on if that thread becomes dormant.
    pub fn check(&mut self, caller_is_in_poll: bool) -> Option<Arc<Alarm>> {
        self.is_dormant = std::mem::take(&mut self.polls) <= QUIET_POLLS && caller_is_in_poll;
        self.alarm.clone().filter(|_| self.is_dormant)
    }

    /// Records that the I/O thread has returned from [`Alarm::wait`].
    pub fn woke(&mut self) {
        self.is_dormant = false;
    }

    pub fn poll_began(&self) {
        self.set_if_dormant(Duration::ZERO);
    }

    /// Wakes a dormant I/O thread unless the next poll begins within `timeout`.
    pub fn poll_ended(&mut self, timeout: Duration) {
        self.polls = self.polls.saturating_add(1);
        if self.polls >= DORMANT_POLLS || timeout.is_zero() {
            self.wake();
        }
        self.set_if_dormant(timeout);
    }

    /// Wakes a dormant I/O thread now.
    pub fn wake(&mut self) {
        self.set_if_dormant(Duration::from_nanos(1));
        self.is_dormant = false;
    }

    fn set_if_dormant(&self, after: Duration) {
        if self.is_dormant
            && let Some(alarm) = &self.alarm
        {
            alarm.set(after);
        }
    }
}
