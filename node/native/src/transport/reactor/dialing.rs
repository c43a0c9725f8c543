//! Connects and reconnects outbound peer links.
//!
//! An IP address is dialed immediately. A short-lived thread resolves a host name, because resolution blocks. A link has
//! at most one attempt or connection at a time. `attempt` numbers the attempts, so that a late timer or resolver result
//! is recognized.
//!
//! | what happened | next attempt |
//! | --- | --- |
//! | an established connection closed | at once, because its result shows whether the peer has exited |
//! | no process answered | within [`MAX_REDIAL_DELAY`] |
//! | the host drops all packets | as soon as a probe shows that it responds again |
//! | the hello, the TLS handshake or the lookup failed | after an exponential backoff |
//!
//! A host name is resolved at most once per backoff, so a peer that is down for days causes few lookups.
//!
//! Only the first failed attempt in a row raises an event. Python polls for the latest error.

use super::event_loop::{Connection, FIRST_INBOUND, Reactor, Slot, peer_context};
use crate::locks::lock;
use crate::transport::net::failures::{Reporter, Side};
use crate::transport::net::socket::{self, Socket};
use crate::transport::net::stream::Stream;
use crate::transport::net::timers::Timer;
use crate::transport::peers::connection::{LinkEnd, Peer, PeerContext, USER_TIMEOUT};
use crate::transport::queues::config::Config;
use crate::transport::queues::counters::add;
use crate::transport::queues::inbox::Event;
use crate::transport::queues::link_status::LinkStatus;
use crate::transport::queues::outbox::{Command, PeerTarget};
use mio::net::TcpStream;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A peer that starts on an outdated disk may know no address to dial, so this side must reach it before it serves.
/// Together with the timer's resolution, this is less than 200 ms.
const MAX_REDIAL_DELAY: Duration = Duration::from_millis(180);

/// The target and the connection state of an outbound link.
pub(super) struct Link {
    pub(super) target: Arc<PeerTarget>,
    pub(super) status: Arc<LinkStatus>,
    pub(super) connection: Option<usize>,
    /// Number of the current attempt. Timers and resolver results of earlier attempts are ignored.
    pub(super) attempt: u64,
    /// Attempts that have failed since the link was last up.
    failures: u32,
    /// Selects the address, and TLS or plaintext. It advances only after a failure, so that a redial does not fail
    /// merely because it tries another address than the one that worked.
    choice: u32,
    /// The result of the last lookup. It is used until `lookup_due`.
    addresses: Vec<SocketAddr>,
    lookup_due: Instant,
    dialed_at: Instant,
    is_failure_reported: bool,
    /// A second socket that tests whether a silent host responds again.
    probe: Option<TcpStream>,
}

impl Link {
    pub(super) fn new(target: Arc<PeerTarget>, status: Arc<LinkStatus>, now: Instant) -> Self {
        Link {
            target,
            status,
            connection: None,
            attempt: 0,
            failures: 0,
            choice: 0,
            addresses: Vec::new(),
            lookup_due: now,
            dialed_at: now,
            is_failure_reported: false,
            probe: None,
        }
    }

    /// The address of the current attempt. Each attempt uses one address, in round-robin order.
    fn address(&self) -> SocketAddr {
        self.addresses[self.choice as usize % self.addresses.len()]
    }

    fn backoff(&self, config: &Config) -> Duration {
        config
            .peer_backoff_min
            .saturating_mul(1 << self.failures.min(16))
            .min(config.peer_backoff_max)
    }
}

impl Reactor {
    pub(super) fn outbound_lost(&mut self, id: u64, ending: LinkEnd) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.connection = None;
        link.probe = None;
        if ending != LinkEnd::WasUp {
            return self.retry_after_failure(id, ending);
        }
        link.failures = 0;
        link.is_failure_reported = false;
        link.attempt += 1;
        self.context.inbox.push(Event::PeerDown { link: id });
        // A peer that closes each connection immediately must not cause a busy loop.
        let earliest = link.dialed_at + self.context.exchange.config.peer_backoff_min;
        if self.context.now >= earliest {
            return self.connect(id);
        }
        self.set_link_timer(id, earliest);
    }

    /// Records the error of an attempt that created no connection, and schedules the next attempt.
    fn attempt_failed(&mut self, id: u64, ending: LinkEnd, error: String) {
        if let Some(link) = self.links.get(&id) {
            *lock(&link.status.dial_error) = Some(error);
        }
        self.retry_after_failure(id, ending);
    }

    fn retry_after_failure(&mut self, id: u64, ending: LinkEnd) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let is_dial_failure = ending != LinkEnd::Rejected;
        if is_dial_failure && !link.is_failure_reported {
            self.context.inbox.push(Event::PeerDialFailed { link: id });
        }
        link.is_failure_reported = is_dial_failure;
        let mut full = link.backoff(&self.context.exchange.config);
        if ending == LinkEnd::Unanswered {
            full = full.min(MAX_REDIAL_DELAY);
        }
        link.attempt += 1;
        link.failures = link.failures.saturating_add(1);
        link.choice = link.choice.wrapping_add(1);
        // xorshift64 is random enough for jitter.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        let delay = full.mul_f64(0.5 + (self.random >> 11) as f64 / (1u64 << 54) as f64);
        self.set_link_timer(id, self.context.now + delay);
    }

    /// Schedules [`Self::link_timer`] for the link's current attempt.
    fn set_link_timer(&mut self, id: u64, at: Instant) {
        if let Some(&Link { attempt, .. }) = self.links.get(&id) {
            self.context
                .timers
                .set(at, Timer::Link { link: id, attempt });
        }
    }

    /// Handles a link's timer, which starts the next attempt or checks on the current one.
    pub(super) fn link_timer(&mut self, id: u64, attempt: u64) {
        match self.links.get(&id).filter(|link| link.attempt == attempt) {
            Some(&Link {
                connection: Some(token),
                ..
            }) => self.probe_silent_host(id, token),
            Some(_) => self.attempt(id),
            None => {}
        }
    }

    /// Abandons an attempt to which the host has not responded, once a newer socket gets a response.
    ///
    /// The kernel repeats an unanswered SYN only after seconds. A shorter timeout would cut off distant peers instead.
    fn probe_silent_host(&mut self, id: u64, token: usize) {
        let (Some(link), Some(slot)) = (self.links.get_mut(&id), self.connections.get(token))
        else {
            return;
        };
        let probe = link.probe.take();
        if !matches!(&slot.connection, Connection::Peer(peer) if peer.is_connecting()) {
            return;
        }
        let has_response =
            |probe: TcpStream| probe.peer_addr().is_ok() || !matches!(probe.take_error(), Ok(None));
        if probe.is_some_and(has_response) {
            return self.close(token);
        }
        link.probe = TcpStream::connect(link.address()).ok();
        self.set_link_timer(id, self.context.now + MAX_REDIAL_DELAY);
    }

    /// Starts a connection attempt. A host name is first resolved on a separate thread, if a lookup is due.
    pub(super) fn attempt(&mut self, id: u64) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.attempt += 1;
        let target = link.target.clone();
        let literal = target.host.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = literal.parse::<IpAddr>() {
            link.addresses = vec![SocketAddr::new(ip, target.port)];
            return self.connect(id);
        }
        if !link.addresses.is_empty() && self.context.now < link.lookup_due {
            return self.connect(id);
        }
        let (exchange, attempt) = (self.context.exchange.clone(), link.attempt);
        let resolve = move || {
            let found = (target.host.as_str(), target.port).to_socket_addrs();
            let addresses = found.map(Iterator::collect);
            let answer = Command::PeerResolved {
                link: id,
                attempt,
                addresses,
            };
            exchange.submit(|outbox| outbox.commands.push(answer));
        };
        let spawned = std::thread::Builder::new()
            .name("engine-resolve".into())
            .spawn(resolve);
        if let Err(error) = spawned {
            self.resolved(id, attempt, Err(error));
        }
    }

    /// Dials the current address of link `id`.
    fn connect(&mut self, id: u64) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let (target, address) = (link.target.clone(), link.address());
        let round = link.choice as usize / link.addresses.len();
        link.dialed_at = self.context.now;
        let tcp = match TcpStream::connect(address) {
            Ok(tcp) => tcp,
            Err(error) => {
                return self.attempt_failed(
                    id,
                    LinkEnd::Unanswered,
                    format!("dial tcp {address}: {error}"),
                );
            }
        };
        socket::tune(&tcp, Some(USER_TIMEOUT));
        let tls = match &target.tls {
            None => None,
            // The peer may not have switched to TLS yet, or may have switched back. Use plaintext in every other round.
            Some(tls) if tls.or_plain && round % 2 == 1 => None,
            Some(tls) => match tls.connect() {
                Ok(session) => Some(session),
                Err(error) => {
                    return self.attempt_failed(
                        id,
                        LinkEnd::Failed,
                        format!("handshake with {address}: tls: {error}"),
                    );
                }
            },
        };
        let mut socket = Socket::new(Stream::Tcp(tcp), tls);
        socket.reporter = Some(Box::new(Reporter {
            failures: self.context.exchange.failures.clone(),
            side: Side::Link,
            remote: Some(address),
        }));
        self.serial += 1;
        let entry = self.connections.vacant_entry();
        let token = entry.key();
        let status = link.status.clone();
        link.connection = Some(token);
        let peer = Peer::outbound(
            token,
            self.serial,
            id,
            socket,
            address,
            status,
            &target.hello,
            &mut peer_context(&mut self.context),
        );
        entry.insert(Slot::new(Connection::Peer(Box::new(peer))));
        add(&self.context.exchange.counters.peer_connects, 1);
        self.set_link_timer(id, self.context.now + MAX_REDIAL_DELAY);
        self.register(token);
    }

    pub(super) fn peer_token(&self, link: u64) -> Option<usize> {
        if link >= FIRST_INBOUND {
            return self.inbound.get(&link).copied();
        }
        self.links.get(&link).and_then(|link| link.connection)
    }

    pub(super) fn with_peer(
        &mut self,
        link: u64,
        run: impl FnOnce(&mut Peer, &mut PeerContext<'_>) -> bool,
    ) {
        let Some(token) = self.peer_token(link) else {
            return;
        };
        let Some(slot) = self.connections.get_mut(token) else {
            return;
        };
        let Connection::Peer(peer) = &mut slot.connection else {
            return;
        };
        if run(peer, &mut peer_context(&mut self.context)) {
            Self::mark_dirty(&mut self.dirty, token, slot);
        } else {
            self.close(token);
        }
    }

    pub(super) fn resolved(&mut self, id: u64, attempt: u64, found: io::Result<Vec<SocketAddr>>) {
        let Some(link) = self
            .links
            .get_mut(&id)
            .filter(|link| link.attempt == attempt)
        else {
            return;
        };
        link.addresses.clear();
        let cause = match found {
            Ok(addresses) if addresses.is_empty() => "no such host".into(),
            Ok(addresses) => {
                link.addresses = addresses;
                link.lookup_due =
                    self.context.now + link.backoff(&self.context.exchange.config).mul_f64(0.75);
                return self.connect(id);
            }
            Err(error) => error.to_string(),
        };
        let error = format!("lookup {}: {cause}", link.target.host);
        self.attempt_failed(id, LinkEnd::Failed, error);
    }
}
