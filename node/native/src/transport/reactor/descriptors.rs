//! Connection admission: rejects clients before the process runs out of file descriptors.
//!
//! A member exits if its log cannot open the next segment, and members that cannot reach each other lose quorum.
//! Clients, in contrast, are numerous, retry, and can use another member. The last descriptors are therefore reserved,
//! and no client gets them.
//!
//! No counting is needed. The kernel gives a new socket the lowest free descriptor number, so a number in the reserved
//! range shows that all lower ones are in use.

use crate::transport::queues::config::Config;
use crate::transport::queues::listener_scope::Scope;
use crate::transport::queues::outbox::ListenKind;
use rustix::process::{Resource, getrlimit};

/// Returns whether a connection that received the descriptor `number` may stay open.
pub fn fits(config: &Config, kind: &ListenKind, number: i32) -> bool {
    match getrlimit(Resource::Nofile).current {
        Some(limit) => {
            number as u64 + reserved_for(kind, config.reserved_descriptors, limit) < limit
        }
        None => true,
    }
}

/// Returns the number of descriptors that connections of this kind must leave free for other uses.
fn reserved_for(kind: &ListenKind, reserved: u64, limit: u64) -> u64 {
    let reserved = reserved.min(limit / 2);
    match kind {
        // Probes and metrics rank above other clients, because a member that cannot be probed is considered dead.
        ListenKind::Client(Scope::Monitoring { .. }, _) => reserved / 4 * 3,
        ListenKind::Client(..) => reserved,
        ListenKind::Peer(_) => reserved / 2,
    }
}

/// Returns whether one more client connection would be accepted now.
pub fn can_accept_client(config: &Config, clients: u64) -> bool {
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
            .map(|kind| reserved_for(&kind, reserved, limit))
        };
        assert_eq!(kept(128, 1024), [128, 96, 64]);
        assert_eq!(kept(128, 64), [32, 24, 16], "a small limit is shared");
        assert_eq!(kept(0, 1024), [0, 0, 0]);
    }
}
