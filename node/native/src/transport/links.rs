//! Connects and reconnects outbound peer links.
//!
//! An IP address is dialed immediately. A host name is resolved again for each attempt, because its addresses can
//! change. A short-lived thread does that, because resolution blocks. A link has at most one attempt or connection at a
//! time. `attempt` numbers the attempts, so that a late timer or resolver result is recognized.
//!
//! A failed attempt raises no event, because the link's state does not change. Python polls for its error.

use super::failures::{Reporter, Side};
use super::peer::{self, Peer};
use super::reactor::{Conn, Reactor, Slot, FIRST_INBOUND};
use super::serve::World;
use super::shared::{add, lock, Command, Event, LinkGauge, PeerTarget};
use super::sock::{self, Sock};
use super::stream::Stream;
use super::wheel::Timer;
use mio::net::TcpStream;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;

/// The target and the connection state of an outbound link.
pub(super) struct Link {
    pub(super) target: Arc<PeerTarget>,
    pub(super) gauge: Arc<LinkGauge>,
    pub(super) connection: Option<usize>,
    /// Number of the current attempt. Timers and resolver results of earlier attempts are ignored.
    pub(super) attempt: u64,
    pub(super) failures: u32,
}

impl Reactor {
    pub(super) fn outbound_lost(&mut self, id: u64, was_up: bool) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.connection = None;
        if was_up {
            link.failures = 0;
            self.w.inbox.push(Event::PeerDown { link: id });
        }
        self.retry_later(id);
    }

    /// Records the error of an attempt that created no connection, and schedules the next attempt.
    fn attempt_failed(&mut self, id: u64, error: String) {
        if let Some(link) = self.links.get(&id) {
            *lock(&link.gauge.dial_error) = Some(error);
        }
        self.retry_later(id);
    }

    pub(super) fn retry_later(&mut self, id: u64) {
        let config = &self.w.shared.config;
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.attempt += 1;
        let full = config
            .peer_backoff_min
            .saturating_mul(1 << link.failures.min(16))
            .min(config.peer_backoff_max);
        link.failures += 1;
        // xorshift64 is random enough for jitter.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let delay = full.mul_f64(0.5 + (self.random >> 11) as f64 / (1u64 << 54) as f64);
        let attempt = link.attempt;
        self.w
            .wheel
            .set(self.w.now + delay, Timer::Link { link: id, attempt });
    }

    /// Starts a connection attempt. An IP address is dialed immediately, and a host name is first resolved on a
    /// separate thread.
    pub(super) fn attempt(&mut self, id: u64) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.attempt += 1;
        let target = link.target.clone();
        let literal = target.host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = literal.parse::<IpAddr>() {
            let round = link.failures;
            return self.connect(id, SocketAddr::new(ip, target.port), round);
        }
        let (shared, attempt) = (self.w.shared.clone(), link.attempt);
        let resolve = move || {
            let found = (target.host.as_str(), target.port).to_socket_addrs();
            let addresses = found.map(Iterator::collect);
            let answer = Command::PeerResolved {
                link: id,
                attempt,
                addresses,
            };
            shared.submit(|outbox| outbox.commands.push(answer));
        };
        let spawned = std::thread::Builder::new()
            .name("engine-resolve".into())
            .spawn(resolve);
        if let Err(error) = spawned {
            self.resolved(id, attempt, Err(error));
        }
    }

    /// Dials `address` for link `id`. `round` is the number of times that all of the target's addresses have already
    /// failed.
    fn connect(&mut self, id: u64, address: SocketAddr, round: u32) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let target = link.target.clone();
        let tcp = match TcpStream::connect(address) {
            Ok(tcp) => tcp,
            Err(error) => return self.attempt_failed(id, format!("dial tcp {address}: {error}")),
        };
        sock::tune(&tcp, Some(peer::USER_TIMEOUT));
        let tls = match &target.tls {
            None => None,
            // The peer may not have switched to TLS yet, or may have switched back. Use plaintext in every other round.
            Some(tls) if tls.or_plain && round % 2 == 1 => None,
            Some(tls) => match tls.connect() {
                Ok(session) => Some(session),
                Err(error) => {
                    return self
                        .attempt_failed(id, format!("handshake with {address}: tls: {error}"))
                }
            },
        };
        let mut sock = Sock::new(Stream::Tcp(tcp), tls);
        sock.reporter = Some(Box::new(Reporter {
            failures: self.w.shared.failures.clone(),
            side: Side::Link,
            remote: Some(address),
        }));
        self.serial += 1;
        let entry = self.conns.vacant_entry();
        let token = entry.key();
        let gauge = link.gauge.clone();
        link.connection = Some(token);
        let peer = Peer::outbound(
            token,
            self.serial,
            id,
            sock,
            address,
            gauge,
            &target.hello,
            &mut self.w,
        );
        entry.insert(Slot::new(Conn::Peer(Box::new(peer))));
        add(&self.w.shared.counters.peer_connects, 1);
        self.register(token);
    }

    pub(super) fn peer_token(&self, link: u64) -> Option<usize> {
        if link >= FIRST_INBOUND {
            return self.inbound.get(&link).copied();
        }
        self.links.get(&link).and_then(|link| link.connection)
    }

    pub(super) fn with_peer(&mut self, link: u64, run: impl FnOnce(&mut Peer, &mut World) -> bool) {
        let Some(token) = self.peer_token(link) else {
            return;
        };
        let Some(slot) = self.conns.get_mut(token) else {
            return;
        };
        let Conn::Peer(peer) = &mut slot.conn else {
            return;
        };
        if run(peer, &mut self.w) {
            Self::mark_dirty(&mut self.dirty, token, slot);
        } else {
            self.close(token);
        }
    }

    pub(super) fn resolved(&mut self, id: u64, attempt: u64, found: io::Result<Vec<SocketAddr>>) {
        let Some(link) = self.links.get(&id).filter(|link| link.attempt == attempt) else {
            return;
        };
        let cause = match found {
            Ok(addresses) if addresses.is_empty() => "no such host".into(),
            Ok(addresses) => {
                // Each attempt uses one address, in round-robin order.
                let (failures, count) = (link.failures, addresses.len());
                let address = addresses[failures as usize % count];
                return self.connect(id, address, failures / count as u32);
            }
            Err(error) => error.to_string(),
        };
        let error = format!("lookup {}: {cause}", link.target.host);
        self.attempt_failed(id, error);
    }
}
