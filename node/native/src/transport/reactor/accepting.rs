//! Accepts the connections of clients and peers.

use super::event_loop::{Connection, Reactor, Slot, peer_context};
use super::send_buffers::MAX_UNSENT_BYTES;
use super::{connection_memory, descriptors};
use crate::transport::clients::connection::Client;
use crate::transport::net::failures::{Reporter, Side};
use crate::transport::net::socket::{self, Socket};
use crate::transport::net::stream::Stream;
use crate::transport::net::timers::Timer;
use crate::transport::peers::connection::{Peer, USER_TIMEOUT};
use crate::transport::queues::counters::add;
use crate::transport::queues::outbox::ListenKind;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long listeners pause after `accept` fails, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of connections that a listener accepts before other sockets are served.
const ACCEPTS_PER_ROUND: usize = 1024;

impl Reactor {
    pub(super) fn accept(&mut self, index: usize) {
        for _ in 0..ACCEPTS_PER_ROUND {
            let Some((listener, kind)) = self.listeners.get(index) else {
                return;
            };
            match listener.accept() {
                Ok((stream, remote)) => {
                    let kind = kind.clone();
                    self.accepted(stream, remote, kind);
                }
                Err(e)
                    if matches!(
                        e.kind(),
                        ErrorKind::Interrupted | ErrorKind::ConnectionAborted
                    ) => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                Err(_) => return self.accept_later(ACCEPT_PAUSE),
            }
        }
        self.accept_later(Duration::ZERO);
    }

    /// Schedules a retry of `accept` after `pause`. All listeners share one timer, because timers would multiply if
    /// each failing listener set its own.
    fn accept_later(&mut self, pause: Duration) {
        if !std::mem::replace(&mut self.accept_due, true) {
            self.context
                .timers
                .set(self.context.now + pause, Timer::Accept);
        }
    }

    fn accepted(&mut self, stream: Stream, remote: Option<SocketAddr>, kind: ListenKind) {
        let exchange = self.context.exchange.clone();
        let clients = exchange.counters.connections.load(Ordering::Relaxed);
        let is_client = !matches!(kind, ListenKind::Peer(_));
        if !descriptors::fits(&exchange.config, &kind, stream.as_fd().as_raw_fd())
            || (is_client && clients >= exchange.config.max_connections as u64)
        {
            return add(&exchange.counters.connections_rejected, 1); // dropping `stream` closes it
        }
        let (tls, scope) = match kind {
            ListenKind::Client(scope, tls) => (tls, Some(scope)),
            ListenKind::Peer(tls) => (tls, None),
        };
        let (counters, address) = (&exchange.counters, remote.map(|remote| remote.ip()));
        let is_limited = scope.as_ref().is_some_and(|scope| !scope.is_monitoring());
        let needs_trial = is_limited && !connection_memory::has_room(counters, tls.is_some());
        if needs_trial && !self.trials.may_start(address, self.context.now) {
            return connection_memory::count_rejection(counters);
        }
        if let Stream::Tcp(tcp) = &stream {
            socket::tune(tcp, (!is_client).then_some(USER_TIMEOUT));
            if is_client && counters.max_send_buffer_bytes.load(Ordering::Relaxed) > 0 {
                let _ = stream.socket().set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
            }
        }
        let or_plain = tls.as_ref().is_some_and(|tls| tls.or_plain);
        let Ok(session) = tls.map(|tls| tls.accept()).transpose() else {
            return add(&exchange.counters.connection_errors, 1);
        };
        let mut socket = Socket::new(stream, session);
        if or_plain {
            socket.accept_plain();
        }
        let side = if is_client { Side::Client } else { Side::Peer };
        socket.reporter = Some(Box::new(Reporter {
            failures: exchange.failures.clone(),
            side,
            remote,
        }));
        self.serial += 1;
        let entry = self.connections.vacant_entry();
        let token = entry.key();
        let connection = match (scope, remote) {
            (Some(scope), _) => {
                add(&exchange.counters.connections_accepted, 1);
                let template = self.template.clone();
                let mut client = Client::new(
                    token,
                    self.serial,
                    socket,
                    scope,
                    template,
                    &mut self.context,
                );
                client.state.remote = remote;
                Connection::Client(Box::new(client))
            }
            (None, Some(remote)) => {
                let link = self.next_inbound;
                self.next_inbound += 1;
                self.inbound.insert(link, token);
                let peer = Peer::inbound(
                    token,
                    self.serial,
                    link,
                    socket,
                    remote,
                    &mut peer_context(&mut self.context),
                );
                Connection::Peer(Box::new(peer))
            }
            (None, None) => return, // peer listeners are always TCP
        };
        entry.insert(Slot::new(connection));
        self.count_connection_memory(token);
        if needs_trial {
            self.start_trial(token, self.serial, address);
        }
        self.register(token);
    }
}
