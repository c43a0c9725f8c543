//! Collects failed TLS handshakes and protocol errors until Python fetches them.
//!
//! When a certificate expires, all clients fail at once and retry many times per second. Failures with the same address
//! and reason are therefore merged into one entry. The number of entries is limited, and further failures are only
//! counted.

use crate::locks::lock;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

/// Maximum number of entries for each [`Side`], so that failing clients cannot hide a failing peer.
const MAX_KEPT: usize = 64;

/// The place of a failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// An inbound connection to a client port.
    Client,
    /// An inbound connection from another member.
    Peer,
    /// An outbound connection from this member to another.
    Link,
    /// One request on a client connection, which stays open.
    Request,
}

impl Side {
    pub fn name(self) -> &'static str {
        match self {
            Side::Client => "client",
            Side::Peer => "peer",
            Side::Link => "link",
            Side::Request => "request",
        }
    }
}

pub struct Failure {
    pub side: Side,
    /// The address of the latest attempt, since the port changes each time. `None` for a Unix socket.
    pub remote: Option<SocketAddr>,
    pub reason: String,
    pub times: u64,
}

#[derive(Default)]
pub struct Failures {
    pub kept: Vec<Failure>,
    /// Number of failures that did not fit into `kept`.
    pub others: u64,
}

pub type FailureLog = Arc<Mutex<Failures>>;

/// Reports the failures of one connection.
pub struct Reporter {
    pub failures: FailureLog,
    pub side: Side,
    pub remote: Option<SocketAddr>,
}

impl Reporter {
    pub fn failed(&self, reason: String) {
        let mut failures = lock(&self.failures);
        let host = |remote: Option<SocketAddr>| remote.map(|address| address.ip());
        let same = |one: &&mut Failure| {
            one.side == self.side && host(one.remote) == host(self.remote) && one.reason == reason
        };
        let same_side = |one: &&Failure| one.side == self.side;
        if let Some(known) = failures.kept.iter_mut().find(same) {
            known.remote = self.remote;
            known.times += 1;
        } else if failures.kept.iter().filter(same_side).count() < MAX_KEPT {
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
    fn client_failures_do_not_displace_peer_failures() {
        let log = FailureLog::default();
        for side in [Side::Client, Side::Request, Side::Peer, Side::Link] {
            let reporter = Reporter {
                failures: log.clone(),
                side,
                remote: None,
            };
            (0..=MAX_KEPT).for_each(|number| reporter.failed(number.to_string()));
        }
        let failures = lock(&log);
        assert_eq!((failures.kept.len(), failures.others), (4 * MAX_KEPT, 4));
    }

    #[test]
    fn thousands_take_little_memory() {
        let log = FailureLog::default();
        for number in 0..10_000u32 {
            let address = std::net::Ipv4Addr::from(0x0a00_0000 | (number % 1_000));
            Reporter {
                failures: log.clone(),
                side: Side::Client,
                remote: Some(SocketAddr::new(address.into(), number as u16)),
            }
            .failed("no".into());
        }
        let failures = lock(&log);
        assert_eq!(failures.kept.len(), MAX_KEPT);
        assert!(failures.kept.iter().all(|one| one.times == 10));
        assert_eq!(failures.others, 10_000 - 10 * MAX_KEPT as u64);
    }
}
