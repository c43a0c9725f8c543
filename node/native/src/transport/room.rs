//! Who is let in: clients are turned away before the process runs out of file descriptors.
//!
//! The log ends the node when it cannot open its next segment, and members that cannot reach each other lose the quorum;
//! clients are many, come back, and find another member. So the last descriptors are kept from them. The kernel gives a new
//! socket the lowest free number: one among the last says that all before it are taken, by whomever. Nothing is counted,
//! and those numbers are never a client's.

use super::scope::Scope;
use super::shared::{Config, ListenKind};
use rustix::process::{getrlimit, Resource};

/// Whether a connection may stay that was given descriptor `number`.
pub fn fits(config: &Config, kind: &ListenKind, number: i32) -> bool {
    match getrlimit(Resource::Nofile).current {
        Some(limit) => number as u64 + kept_from(kind, config.reserved_descriptors, limit) < limit,
        None => true,
    }
}

/// How many descriptors these connections leave to the others.
fn kept_from(kind: &ListenKind, reserved: u64, limit: u64) -> u64 {
    let reserved = reserved.min(limit / 2);
    match kind {
        // Probes and metrics: who is not asked any more is taken for dead.
        ListenKind::Client(Scope::Monitoring { .. }, _) => reserved / 4 * 3,
        ListenKind::Client(..) => reserved,
        ListenKind::Peer(_) => reserved / 2,
    }
}

/// Whether one more client would be let in now.
pub fn is_left(config: &Config, clients: u64) -> bool {
    use std::os::fd::AsRawFd;
    let next = std::fs::File::open("/").map(|file| file.as_raw_fd());
    clients < config.max_connections as u64
        && next.is_ok_and(|number| fits(config, &ListenKind::Client(Scope::All, None), number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_and_peers_keep_descriptors_that_no_client_gets() {
        let kept = |reserved, limit| {
            [
                ListenKind::Client(Scope::All, None),
                ListenKind::Client(Scope::Monitoring { public_paths: None }, None),
                ListenKind::Peer(None),
            ]
            .map(|kind| kept_from(&kind, reserved, limit))
        };
        assert_eq!(kept(128, 1024), [128, 96, 64]);
        assert_eq!(kept(128, 64), [32, 24, 16], "a small limit is shared");
        assert_eq!(kept(0, 1024), [0, 0, 0]);
    }
}
