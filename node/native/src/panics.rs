//! A panic hook that does not block on standard error.
//!
//! A panic is printed to standard error as usual, unless no process is reading that stream. The write would then block,
//! and so would the thread that has to detect the engine's failure. The member would hang instead of exiting.

use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;
use std::os::fd::AsFd;
use std::panic;
use std::time::Duration;

const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Installs a panic hook that drops the message if standard error does not become writable within [`WRITE_TIMEOUT`].
pub fn install_nonblocking_hook() {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if is_writable(std::io::stderr(), WRITE_TIMEOUT) {
            default_hook(panic);
        }
    }));
}

/// Returns whether `file` becomes writable within the timeout `max_wait`. A writable pipe accepts 4 KiB without
/// blocking.
fn is_writable(file: impl AsFd, max_wait: Duration) -> bool {
    let Ok(timeout) = Timespec::try_from(max_wait) else {
        return false;
    };
    let mut asked = [PollFd::new(&file, PollFlags::OUT)];
    poll(&mut asked, Some(&timeout)).is_ok_and(|ready| ready > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    #[test]
    fn only_what_nobody_reads_is_not_written_to() {
        let (mut writer, mut reader) = UnixStream::pair().unwrap();
        assert!(is_writable(&writer, Duration::ZERO));
        writer.set_nonblocking(true).unwrap();
        let mut written = 0;
        while let Ok(size) = writer.write(&[0; 4096]) {
            written += size;
        }
        assert!(!is_writable(&writer, Duration::from_millis(1)));
        reader.read_exact(&mut vec![0; written]).unwrap();
        assert!(is_writable(&writer, Duration::ZERO));
    }
}
