//! Schedules periodic per-key calls (beats), and detects keys that go without a successful call for too long.
//!
//! A key's next call is due one period after its previous call was sent, regardless of the outcome. A stall of the
//! server therefore counts against every key that becomes due during it. After the stall, the server receives at most
//! one call per key.

use super::choice::Choice;
use super::plan::Operation;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

struct Schedule {
    operation: u32,
    period_ns: u64,
    jitter_ns: u64,
    lost_after_ns: u64,
    /// The time of each key's last successful call. Empty if lost keys are not tracked.
    heard: Vec<u64>,
}

#[derive(Default)]
pub struct Beats {
    /// Min-heap of (due time, index in `schedules`, key).
    due: BinaryHeap<Reverse<(u64, u32, u32)>>,
    schedules: Vec<Schedule>,
}

fn nanoseconds(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

fn up_to(most: u64, choice: &mut Choice) -> u64 {
    if most == 0 { 0 } else { choice.random() % most }
}

impl Beats {
    /// Creates the schedule. The first calls are spread randomly over one period from `begun`.
    pub fn new(operations: &[Operation], begun: u64, choice: &mut Choice) -> Self {
        let (mut due, mut schedules) = (Vec::new(), Vec::new());
        for (number, operation) in operations.iter().enumerate() {
            let Some(beat) = &operation.beat else {
                continue;
            };
            let period_ns = nanoseconds(beat.period);
            let watched = beat.lost_after.map_or(0, |_| beat.keys as usize);
            for key in 0..beat.keys {
                let at = begun + up_to(period_ns, choice);
                due.push(Reverse((at, schedules.len() as u32, key as u32)));
            }
            schedules.push(Schedule {
                operation: number as u32,
                period_ns,
                jitter_ns: nanoseconds(beat.jitter),
                lost_after_ns: beat.lost_after.map_or(u64::MAX, nanoseconds),
                heard: vec![begun; watched],
            });
        }
        let due = due.into();
        Beats { due, schedules }
    }

    pub fn next_due(&self) -> Option<u64> {
        self.due.peek().map(|Reverse((at, _, _))| *at)
    }

    /// Returns the operation and the key that are due next, and schedules that key's following call relative to `now`.
    pub fn take(&mut self, now: u64, choice: &mut Choice) -> (usize, u64) {
        let mut first = self.due.peek_mut().expect("something is due");
        let Reverse((at, number, key)) = &mut *first;
        let schedule = &self.schedules[*number as usize];
        *at = now + schedule.period_ns + up_to(schedule.jitter_ns, choice);
        (schedule.operation as usize, u64::from(*key))
    }

    /// Returns the number of calls that are due before `end`.
    pub fn due_before(&self, end: u64) -> u64 {
        let before = self.due.iter().filter(|Reverse((at, _, _))| *at < end);
        before.count() as u64
    }

    /// Records a successful call for `key`. Returns true if the key counted as lost, because its previous success was
    /// longer than `lost_after_ns` ago.
    pub fn heard(&mut self, operation: usize, key: u64, now: u64) -> bool {
        let found = |one: &&mut Schedule| one.operation as usize == operation;
        let Some(schedule) = self.schedules.iter_mut().find(found) else {
            return false;
        };
        let Some(last) = schedule.heard.get_mut(key as usize) else {
            return false;
        };
        now.saturating_sub(std::mem::replace(last, now)) > schedule.lost_after_ns
    }

    /// Returns (operation, number of keys that count as lost at the time `end`) for each periodic operation.
    pub fn lost_by(&self, end: u64) -> impl Iterator<Item = (usize, u64)> + '_ {
        self.schedules.iter().map(move |schedule| {
            let lost = |last: &&u64| end.saturating_sub(**last) > schedule.lost_after_ns;
            let count = schedule.heard.iter().filter(lost).count();
            (schedule.operation as usize, count as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::Beat;
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn beats(keys: u64) -> (Beats, Choice) {
        let beat = Beat {
            period: Duration::from_secs(10),
            jitter: Duration::from_millis(400),
            keys,
            lost_after: Some(Duration::from_secs(40)),
        };
        let operation = Operation {
            method: 0,
            weight: 0,
            beat: Some(beat),
            memory: 0,
            body: Vec::new(),
            patches: Vec::new(),
            verdict: None,
            captures: Vec::new(),
            follow: None,
            creates: false,
            events: 0,
            same_key: false,
            on_stream: false,
        };
        let mut choice = Choice {
            state: 7,
            sequence: 0,
            space: keys,
            weights: 0,
        };
        (Beats::new(&[operation], SECOND, &mut choice), choice)
    }

    #[test]
    fn each_key_comes_once_in_a_period_and_its_jitter() {
        let (mut beats, mut choice) = beats(100);
        let mut last = vec![0; 100];
        for _ in 0..1000 {
            let now = beats.next_due().unwrap();
            let (_, key) = beats.take(now, &mut choice);
            let since = now - std::mem::replace(&mut last[key as usize], now);
            if since < now {
                assert!((10 * SECOND..=10 * SECOND + SECOND * 4 / 10).contains(&since));
            }
        }
        assert!(last.iter().all(|at| *at > 80 * SECOND));
    }

    #[test]
    fn after_a_stall_nobody_calls_twice() {
        let (mut beats, mut choice) = beats(100);
        let now = 100 * SECOND;
        assert_eq!(beats.due_before(now), 100);
        for _ in 0..100 {
            beats.take(now, &mut choice);
        }
        assert_eq!(beats.due_before(now + 10 * SECOND), 0);
    }

    #[test]
    fn who_is_not_heard_for_long_enough_is_lost() {
        let (mut beats, _) = beats(3);
        assert!(!beats.heard(0, 1, 41 * SECOND));
        assert!(beats.heard(0, 2, 41 * SECOND + 1));
        assert_eq!(beats.lost_by(41 * SECOND + 1).collect::<Vec<_>>(), [(0, 1)]);
    }
}
