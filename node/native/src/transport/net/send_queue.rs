//! Wraps the C library's `ioctl` for the size of a socket's send queue, for which rustix and socket2 have no function.

use std::os::fd::{AsFd, AsRawFd};

/// Returns the bytes that the other side has not acknowledged (`SIOCOUTQ` in tcp(7)), or 0 if that is unknown.
pub fn unacknowledged_bytes(socket: &impl AsFd) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and this request writes at most one `int` to the pointer.
    unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes.try_into().unwrap_or(0)
}
