//! TLS handshakes that came to nothing, gathered until somebody asks for them.
//!
//! When a certificate expires, every client fails at once, and again many times a second. So those of one address for one
//! reason are one entry, and there is room for a few; the rest is counted.

use super::shared::lock;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

const MAX_KEPT: usize = 64;

/// Whose handshake it was.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// A client's, or anybody's who came to a client port.
    Client,
    /// A member's who connected to this one.
    Peer,
    /// This member's own, with another.
    Link,
}

impl Side {
    pub fn name(self) -> &'static str {
        match self {
            Side::Client => "client",
            Side::Peer => "peer",
            Side::Link => "link",
        }
    }
}

pub struct Failure {
    pub side: Side,
    /// The latest address, since the port changes with each attempt. None for a Unix socket.
    pub remote: Option<SocketAddr>,
    pub reason: String,
    pub times: u64,
}

#[derive(Default)]
pub struct Failures {
    pub kept: Vec<Failure>,
    /// Those for which there was no room.
    pub others: u64,
}

pub type Handshakes = Arc<Mutex<Failures>>;

/// Tells of the handshake of one connection.
pub struct Reporter {
    pub handshakes: Handshakes,
    pub side: Side,
    pub remote: Option<SocketAddr>,
}

impl Reporter {
    pub fn failed(&self, reason: String) {
        let mut failures = lock(&self.handshakes);
        let host = |remote: Option<SocketAddr>| remote.map(|address| address.ip());
        let same = |one: &&mut Failure| {
            one.side == self.side && host(one.remote) == host(self.remote) && one.reason == reason
        };
        if let Some(known) = failures.kept.iter_mut().find(same) {
            known.remote = self.remote;
            known.times += 1;
        } else if failures.kept.len() < MAX_KEPT {
            failures.kept.push(Failure {
                side: self.side,
                remote: self.remote,
                reason,
                times: 1,
            });
        } else {
            failures.others += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_take_little_room() {
        let handshakes = Handshakes::default();
        for number in 0..10_000u32 {
            let address = std::net::Ipv4Addr::from(0x0a00_0000 | (number % 1_000));
            Reporter {
                handshakes: handshakes.clone(),
                side: Side::Client,
                remote: Some(SocketAddr::new(address.into(), number as u16)),
            }
            .failed("no".into());
        }
        let failures = lock(&handshakes);
        assert_eq!(failures.kept.len(), MAX_KEPT);
        assert!(failures.kept.iter().all(|one| one.times == 10));
        assert_eq!(failures.others, 10_000 - 10 * MAX_KEPT as u64);
    }
}
