//! What is wrong with the disk at this moment, as the control file says.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

const LOOK: Duration = Duration::from_millis(5);

#[derive(Default)]
struct State {
    flush_ms: u64,
    stalled: bool,
    fail_flushes: u64,
    /// None: no bound.
    room: Option<u64>,
    write_ms: u64,
    /// Minimum time between the starts of two writes. Zero if the rate has no cap.
    write_interval: Duration,
    /// Earliest start of the next write.
    next_write: Option<Instant>,
}

#[derive(Default)]
pub struct Faults {
    state: Mutex<State>,
    changed: Condvar,
}

fn no_space() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

impl Faults {
    /// Whether a flush returns at once.
    pub fn quiet(&self) -> bool {
        let state = self.state.lock().unwrap();
        state.flush_ms == 0 && !state.stalled
    }

    /// What a flush has to go through once the disk below has done it.
    pub fn flush(&self) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        while state.stalled {
            state = self.changed.wait(state).unwrap();
        }
        let wait = Duration::from_millis(state.flush_ms);
        let fails = state.fail_flushes > 0;
        state.fail_flushes = state.fail_flushes.saturating_sub(1);
        drop(state);
        if !wait.is_zero() {
            std::thread::sleep(wait);
        }
        if fails {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        Ok(())
    }

    /// Schedules a write that arrives at `now`, and returns the time until it completes.
    pub fn schedule_write(&self, now: Instant) -> Duration {
        let mut state = self.state.lock().unwrap();
        let start = state.next_write.map_or(now, |next| next.max(now));
        state.next_write = (!state.write_interval.is_zero()).then(|| start + state.write_interval);
        start - now + Duration::from_millis(state.write_ms)
    }

    /// Bytes that still fit, if there is a bound.
    pub fn room(&self) -> Option<u64> {
        self.state.lock().unwrap().room
    }

    /// A file is about to reach so far: takes what it grows by from the room.
    pub fn grow(&self, file: &File, end: u64) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        let Some(room) = state.room else {
            return Ok(());
        };
        let metadata = file.metadata()?;
        // Blocks that were allocated after the end of the file are already accounted for.
        let growth = end.saturating_sub(metadata.len().max(metadata.blocks() * 512));
        if growth > room {
            return Err(no_space());
        }
        state.room = Some(room - growth);
        Ok(())
    }

    /// A new name needs some room too.
    pub fn room_for_a_name(&self) -> io::Result<()> {
        match self.room() {
            Some(0) => Err(no_space()),
            _ => Ok(()),
        }
    }

    /// Looks at the control file for ever.
    pub fn follow(&self, control: &Path) {
        let mut known = String::new();
        loop {
            if let Ok(text) = std::fs::read_to_string(control)
                && text != known
            {
                self.take(&known, &text);
                known = text;
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Obeys the lines that have changed: a count that goes on is not begun anew.
    fn take(&self, known: &str, text: &str) {
        let mut state = self.state.lock().unwrap();
        for line in text.lines().filter(|line| !known.lines().any(|old| old == *line)) {
            let mut words = line.split_whitespace();
            let name = words.next().unwrap_or_default();
            let number: i64 = words
                .next()
                .and_then(|word| word.parse().ok())
                .unwrap_or_default();
            match name {
                "flush_ms" => state.flush_ms = number.max(0) as u64,
                "stalled" => state.stalled = number != 0,
                "fail_flushes" => state.fail_flushes = number.max(0) as u64,
                "room_bytes" => state.room = u64::try_from(number).ok(),
                "write_ms" => state.write_ms = number.max(0) as u64,
                "write_interval_us" => state.write_interval = Duration::from_micros(number.max(0) as u64),
                _ => eprintln!("slowfs: {line:?} is not understood"),
            }
        }
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_changed_are_obeyed() {
        let faults = Faults::default();
        faults.take("", "fail_flushes 2\nflush_ms 0\n");
        assert_eq!(faults.flush().unwrap_err().raw_os_error(), Some(libc::EIO));
        faults.take("fail_flushes 2\nflush_ms 0\n", "fail_flushes 2\nflush_ms 1\n");
        assert!(!faults.quiet());
        assert!(faults.flush().is_err());
        assert!(faults.flush().is_ok());
    }

    #[test]
    fn writes_overlap_unless_their_rate_is_capped() {
        let (faults, now) = (Faults::default(), Instant::now());
        let three_writes_ms = |at| [(); 3].map(|()| faults.schedule_write(at).as_millis());
        assert_eq!(three_writes_ms(now), [0, 0, 0]);
        faults.take("", "write_ms 2\n");
        assert_eq!(three_writes_ms(now), [2, 2, 2]);
        faults.take("", "write_interval_us 5000\n");
        assert_eq!(three_writes_ms(now), [2, 7, 12]);
        // An idle second earns no burst.
        assert_eq!(three_writes_ms(now + Duration::from_secs(1)), [2, 7, 12]);
    }

    #[test]
    fn a_bound_of_room_is_taken_up_by_growth_only() {
        let faults = Faults::default();
        let path = std::env::temp_dir().join(format!("slowfs-room-{}", std::process::id()));
        let file = File::create(&path).unwrap();
        file.set_len(100).unwrap();
        faults.take("", "room_bytes 10\n");
        assert!(faults.grow(&file, 100).is_ok());
        assert_eq!(
            faults.grow(&file, 111).unwrap_err().raw_os_error(),
            Some(libc::ENOSPC)
        );
        assert!(faults.grow(&file, 110).is_ok());
        assert_eq!(faults.room(), Some(0));
        assert!(faults.room_for_a_name().is_err());
        faults.take("room_bytes 10\n", "room_bytes -1\n");
        assert!(faults.grow(&file, 1000).is_ok());
        std::fs::remove_file(path).unwrap();
    }
}
