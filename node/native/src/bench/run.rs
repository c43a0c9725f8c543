//! The event loop that drives a load, with all connections on one thread.
//!
//! In a *closed loop*, each client sends its next call when the previous one has completed. In an *open loop*, which
//! has a fixed rate, call n is due at n / rate regardless of earlier calls, and any idle client sends it. Its latency
//! is measured from the due time, so a stall of the server counts against the calls that it delayed. This avoids
//! coordinated omission.

use crate::bench::answers::{Answers, Owner, Owners, StreamState};
use crate::bench::beats::Beats;
use crate::bench::choice::Choice;
use crate::bench::clients::{Client, Clients, KEPT_ANSWER_BYTES};
use crate::bench::http2::{self, Connection, status};
use crate::bench::plan::{Operation, Plan};
use crate::bench::stats::{End, Phase, Shared, Stats};
use crate::transport::net::socket::{self, Socket};
use crate::transport::net::stream;
use crate::transport::net::tls::ClientTls;
use mio::net::TcpStream;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub const WAKE: Token = Token(usize::MAX - 1);
const TIMER: Token = Token(usize::MAX - 2);
/// Interval between checks for call timeouts and lost connections.
const TICK: Duration = Duration::from_millis(50);
const RECONNECT_FIRST: Duration = Duration::from_millis(50);
const RECONNECT_MAX: Duration = Duration::from_secs(1);
const CODE_DEADLINE_EXCEEDED: u32 = 4;

/// A connection slot. `connection` is `None` while the connection is down.
struct Link {
    connection: Option<Connection>,
    owners: Owners,
    /// Clients that wait for the connection, or for the server to allow another stream.
    parked: Vec<usize>,
    streams: Vec<usize>,
    dirty: bool,
    retry_at: Instant,
    retry_after: Duration,
}

struct Load {
    plan: Plan,
    shared: Arc<Shared>,
    poll: Poll,
    timer: OwnedFd,
    links: Vec<Link>,
    clients: Clients,
    streams: Vec<StreamState>,
    idle: VecDeque<usize>,
    dirty: Vec<usize>,
    choice: Choice,
    beats: Beats,
    message: Vec<u8>,
    origin: Instant,
    /// The time at which the first call was due, in nanoseconds since `origin`.
    begun: u64,
    started: u64,
    in_flight: u64,
    events: u64,
    ended: Vec<usize>,
    down_since: Option<Instant>,
    drain_until: Option<Instant>,
}

/// Runs a load to completion. The results are in the shared statistics, even after an error. A [`WAKE`] event on `poll`
/// makes the loop check its stop flag.
pub fn run(plan: Plan, shared: Arc<Shared>, poll: Poll) {
    let mut end = End::new(shared.clone());
    let outcome = Load::new(plan, shared, poll).and_then(|mut load| load.drive());
    end.failure = outcome.err().map(|error| error.to_string());
}

impl Load {
    fn new(plan: Plan, shared: Arc<Shared>, poll: Poll) -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        poll.registry()
            .register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;
        let now = Instant::now();
        let mut links: Vec<Link> = (0..plan.connections)
            .map(|_| Link {
                connection: None,
                owners: Owners::default(),
                parked: Vec::new(),
                streams: Vec::new(),
                dirty: false,
                retry_at: now,
                retry_after: RECONNECT_FIRST,
            })
            .collect();
        let clients = (0..plan.clients)
            .map(|n| Client {
                link: n % plan.connections,
                ..Client::default()
            })
            .collect();
        let streams: Vec<_> = (0..plan.streams.len())
            .map(|n| StreamState {
                link: n % plan.connections,
                ..StreamState::default()
            })
            .collect();
        for (n, stream) in streams.iter().enumerate() {
            links[stream.link].streams.push(n);
        }
        let mut numbers = Vec::new();
        if plan.operations.iter().any(Operation::uses_key_numbers) {
            numbers = vec![0; (plan.memories() * plan.keys.space) as usize];
            for one in &plan.remembered {
                numbers[plan.slot(one.memory, one.key)] = one.number;
            }
        }
        let choice = Choice {
            state: plan.seed | 1,
            sequence: 0,
            space: plan.keys.space,
            weights: plan.operations.iter().map(|one| one.weight).sum(),
        };
        {
            let mut stats = shared.lock();
            stats
                .operations
                .resize_with(plan.operations.len(), Default::default);
        }
        Ok(Load {
            idle: (0..plan.clients).collect(),
            clients: Clients {
                all: clients,
                numbers,
            },
            choice,
            beats: Beats::default(),
            poll,
            timer,
            links,
            streams,
            dirty: Vec::new(),
            message: Vec::new(),
            origin: now,
            begun: 0,
            started: 0,
            in_flight: 0,
            events: 0,
            ended: Vec::new(),
            down_since: None,
            drain_until: None,
            plan,
            shared,
        })
    }

    fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn drive(&mut self) -> io::Result<()> {
        let shared = self.shared.clone();
        let mut events = Events::with_capacity(1024);
        let mut scratch = vec![0; 128 << 10];
        let mut again: Vec<usize> = Vec::new();
        let mut next_tick = Instant::now();
        loop {
            if Instant::now() >= next_tick {
                self.tick(&mut shared.lock())?;
                next_tick = Instant::now() + TICK;
            }
            {
                let mut stats = shared.lock();
                if self.advance(&mut stats)? || shared.stop.load(Ordering::Acquire) {
                    return Ok(());
                }
            }
            let until_request = self.request_positions();
            self.flush_dirty(&mut shared.lock());
            let wait = if again.is_empty() && self.dirty.is_empty() {
                until_request.min(next_tick.saturating_duration_since(Instant::now()))
            } else {
                Duration::ZERO
            };
            match self.poll.poll(&mut events, Some(wait)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            }
            let mut ready = std::mem::take(&mut again);
            for event in &events {
                match event.token() {
                    WAKE => {}
                    TIMER => {
                        let _ = rustix::io::read(&self.timer, &mut [0_u8; 8][..]);
                    }
                    Token(link) => {
                        self.mark_dirty(link);
                        if let Some(connection) = &mut self.links[link].connection {
                            connection.socket.readable |= event.is_readable();
                            connection.socket.hung_up |= event.is_read_closed();
                            if event.is_readable() || event.is_read_closed() {
                                ready.push(link);
                            }
                        }
                    }
                }
            }
            for link in ready {
                if self.receive(link, &mut scratch, &mut shared.lock()) {
                    again.push(link);
                }
            }
        }
    }

    /// Advances the run through its phases, and sends the calls that are due. Returns true when the run is complete.
    fn advance(&mut self, stats: &mut Stats) -> io::Result<bool> {
        if stats.phase == Phase::Connecting {
            let ready = self.streams.iter().zip(&self.plan.streams);
            stats.ready_streams = ready.filter(|(s, p)| s.ready >= p.ready_count).count() as u64;
            let complete = stats.connected == self.links.len() as u64
                && stats.ready_streams == self.streams.len() as u64;
            if !complete {
                return Ok(false);
            }
            stats.phase = Phase::Running;
            self.begun = self.now();
            self.beats = Beats::new(&self.plan.operations, self.begun, &mut self.choice);
        }
        if stats.phase == Phase::Running {
            self.dispatch(stats);
            if self.all_started() {
                stats.phase = Phase::Draining;
                if self.plan.rate.is_some() {
                    stats.unsent = self
                        .calls_wanted()
                        .unwrap_or(0)
                        .saturating_sub(self.started);
                }
                if let Some(end) = self.end() {
                    stats.unsent += self.beats.due_before(end);
                }
                self.drain_until = Some(Instant::now() + self.plan.drain_timeout);
            }
        }
        stats.started = self.started;
        stats.in_flight = self.in_flight;
        if stats.phase == Phase::Running {
            stats.elapsed_ns = self.now() - self.begun;
        }
        if stats.phase != Phase::Draining || self.in_flight > 0 {
            return Ok(false);
        }
        let over = self.events >= stats.events_expected
            || self
                .drain_until
                .is_some_and(|until| Instant::now() >= until);
        if over {
            let end = self.end().unwrap_or_else(|| self.now());
            for (operation, lost) in self.beats.lost_by(end) {
                stats.operations[operation].lost += lost;
            }
        }
        Ok(over)
    }

    /// Requests the positions of the streams for which clients wait. Returns the time until the next request is due.
    fn request_positions(&mut self) -> Duration {
        let (now, mut next_ns) = (self.now(), u64::MAX);
        let Some(wait) = &self.plan.wait else {
            return Duration::MAX;
        };
        let mut written = Vec::new();
        for stream in self.streams.iter_mut().filter(|stream| stream.open) {
            if stream.position.request_due_ns().is_some_and(|at| at <= now)
                && let Some(connection) = &mut self.links[stream.link].connection
            {
                connection.send_message(stream.stream_id, &wait.request);
                stream.position.record_request(wait, now);
                written.push(stream.link);
            }
            next_ns = next_ns.min(stream.position.request_due_ns().unwrap_or(u64::MAX));
        }
        for link in written {
            self.mark_dirty(link);
        }
        Duration::from_nanos(next_ns.saturating_sub(now))
    }

    /// Returns the planned number of calls. Returns `None` if it is not known in advance, as in a closed loop with only
    /// a time limit.
    fn calls_wanted(&self) -> Option<u64> {
        let due = match (self.plan.rate, self.plan.duration) {
            (Some(rate), Some(duration)) => Some((rate * duration.as_secs_f64()) as u64),
            _ => None,
        };
        [due, self.plan.total].into_iter().flatten().min()
    }

    /// Returns the time after which no more calls become due, or `None` if the run has no time limit.
    fn end(&self) -> Option<u64> {
        let duration = self.plan.duration?;
        Some(self.begun + duration.as_nanos() as u64)
    }

    /// Returns whether no further calls will be sent.
    ///
    /// In an open loop, calls that were due before the time limit are still sent after it, for at most `call_timeout`.
    /// Otherwise a stall at the end of the run would go unnoticed.
    fn all_started(&self) -> bool {
        let grace = if self.plan.rate.is_some() || self.plan.has_beats() {
            self.plan.call_timeout
        } else {
            Duration::ZERO
        };
        let limit = self.plan.duration.map(|duration| duration + grace);
        let time_is_up =
            limit.is_some_and(|limit| self.now() - self.begun >= limit.as_nanos() as u64);
        let beats_are_over = self
            .end()
            .is_some_and(|end| self.beats.next_due().is_some_and(|due| due >= end));
        time_is_up
            || beats_are_over
            || self
                .calls_wanted()
                .is_some_and(|wanted| self.started >= wanted)
    }

    /// Returns the time at which call number `n` of an open loop is due.
    fn due(&self, n: u64, rate: f64) -> u64 {
        self.begun + (n as f64 * 1e9 / rate) as u64
    }

    fn dispatch(&mut self, stats: &mut Stats) {
        if self.plan.has_beats() {
            return self.dispatch_beats(stats);
        }
        while !self.idle.is_empty() && !self.all_started() {
            let now = self.now();
            let intended = match self.plan.rate {
                None => now,
                Some(rate) => self.due(self.started, rate),
            };
            if intended > now {
                return self.arm(intended - now);
            }
            let Some(client) = self.idle.pop_front() else {
                return;
            };
            if !self.has_capacity(client) {
                continue; // `has_capacity` has parked the client
            }
            let operation = self.choice.operation(&self.plan.operations);
            if !self.plan.operations[operation].same_key {
                self.clients.all[client].key = self
                    .choice
                    .key(&self.plan, &self.plan.operations[operation]);
            }
            self.begin(client, operation, intended, stats);
        }
    }

    /// Sends the periodic calls that are due. Their latency is measured from the due time.
    fn dispatch_beats(&mut self, stats: &mut Stats) {
        while !self.idle.is_empty() && !self.all_started() {
            let now = self.now();
            let Some(due) = self.beats.next_due() else {
                return;
            };
            if due > now {
                return self.arm(due - now);
            }
            let Some(client) = self.idle.pop_front() else {
                return;
            };
            if !self.has_capacity(client) {
                continue; // `has_capacity` has parked the client
            }
            let (operation, key) = self.beats.take(now, &mut self.choice);
            self.clients.all[client].key = key;
            self.begin(client, operation, due, stats);
        }
    }

    /// Starts a client's call that is not a follow-up to another call.
    fn begin(&mut self, client: usize, operation: usize, intended: u64, stats: &mut Stats) {
        let state = &mut self.clients.all[client];
        let memory = self.plan.operations[operation].memory;
        state.slot = self.plan.slot(memory, state.key);
        self.started += 1;
        self.start(client, operation, intended, stats);
    }

    /// Arms the timerfd to wake the loop after `after_ns`. mio's own timeout has only millisecond resolution.
    fn arm(&self, after_ns: u64) {
        let value = Timespec {
            tv_sec: (after_ns / 1_000_000_000) as i64,
            tv_nsec: (after_ns % 1_000_000_000).max(1) as i64,
        };
        let once = Itimerspec {
            it_interval: Timespec {
                tv_sec: 0,
                tv_nsec: 0,
            },
            it_value: value,
        };
        let _ = timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once);
    }

    /// Returns whether the client's connection can take another call. If it cannot, parks the client on that
    /// connection.
    fn has_capacity(&mut self, client: usize) -> bool {
        let has_stream = self.clients.all[client].kept_stream != 0;
        let link = &mut self.links[self.clients.all[client].link];
        let available = link
            .connection
            .as_ref()
            .is_some_and(|c| c.takes_calls() && (has_stream || link.owners.len() < c.max_streams));
        if !available {
            link.parked.push(client);
        }
        available
    }

    fn start(&mut self, client: usize, operation: usize, intended: u64, stats: &mut Stats) {
        let plan = &self.plan.operations[operation];
        self.message.clear();
        self.message.extend_from_slice(&plan.body);
        for patch in &plan.patches {
            self.clients.patch(
                client,
                patch,
                &self.plan,
                &mut self.choice,
                intended,
                &mut self.message,
            );
        }
        let state = &mut self.clients.all[client];
        let link = &mut self.links[state.link];
        let Some(connection) = &mut link.connection else {
            return stats.error(
                operation,
                &status(http2::CODE_UNAVAILABLE, "connection lost"),
            );
        };
        state.stream_id = match (plan.on_stream, state.kept_stream) {
            (false, _) => connection.request(plan.method, &self.message),
            (true, 0) => connection.open(plan.method, std::slice::from_ref(&self.message)),
            (true, open) => {
                connection.send_message(open, &self.message);
                open
            }
        };
        if plan.on_stream {
            state.kept_stream = state.stream_id;
        }
        (state.operation, state.intended, state.busy) = (operation, intended, true);
        state.deadline =
            self.origin.elapsed().as_nanos() as u64 + self.plan.call_timeout.as_nanos() as u64;
        state.answer.clear();
        if state.answer.capacity() > KEPT_ANSWER_BYTES {
            state.answer = Vec::new();
        }
        link.owners.insert(state.stream_id, Owner::Client(client));
        self.in_flight += 1;
        let at = state.link;
        self.mark_dirty(at);
    }

    fn mark_dirty(&mut self, link: usize) {
        if !std::mem::replace(&mut self.links[link].dirty, true) {
            self.dirty.push(link);
        }
    }

    fn flush_dirty(&mut self, stats: &mut Stats) {
        for at in std::mem::take(&mut self.dirty) {
            self.links[at].dirty = false;
            let Some(connection) = &mut self.links[at].connection else {
                continue;
            };
            if let Err(error) = connection.socket.flush() {
                self.on_connection_lost(at, Some(&error), stats);
            }
        }
    }

    /// Reads and processes the available data of connection `at`. Returns true if more may be available.
    fn receive(&mut self, at: usize, scratch: &mut [u8], stats: &mut Stats) -> bool {
        let (now, events_before) = (self.now(), self.events);
        let link = &mut self.links[at];
        let Some(connection) = &mut link.connection else {
            return false;
        };
        let was_established = connection.established;
        let mut to = Answers {
            plan: &self.plan,
            clients: &mut self.clients,
            streams: &mut self.streams,
            owners: &mut link.owners,
            ended: &mut self.ended,
            events: &mut self.events,
            beats: &mut self.beats,
            stats,
            now,
        };
        let outcome = connection.receive(scratch, &mut to);
        let established = connection.established;
        if !self.ended.is_empty() && stats.phase != Phase::Connecting {
            stats.elapsed_ns = now.saturating_sub(self.begun);
        }
        if events_before < self.events {
            stats.events_elapsed_ns = now.saturating_sub(self.begun);
        }
        if established && !was_established {
            self.on_connected(at, stats);
        }
        self.after_answers(at, stats);
        self.mark_dirty(at);
        match outcome {
            Ok(more) => more,
            Err(error) => {
                self.on_connection_lost(at, Some(&error), stats);
                false
            }
        }
    }

    /// Starts the next calls for the clients whose calls have completed. Closes connection `at` if it is idle and takes
    /// no new calls.
    fn after_answers(&mut self, at: usize, stats: &mut Stats) {
        for client in std::mem::take(&mut self.ended) {
            self.in_flight -= 1;
            let follower = self.clients.follower(client, &self.plan);
            if let Some(operation) = follower {
                let now = self.now();
                self.start(client, operation, now, stats);
            } else {
                self.idle.push_back(client);
            }
        }
        let link = &self.links[at];
        let retired = link
            .connection
            .as_ref()
            .is_some_and(|c| c.established && !c.takes_calls());
        if retired
            && !link
                .owners
                .values()
                .any(|owner| matches!(owner, Owner::Client(c) if self.clients.all[*c].busy))
        {
            self.on_connection_lost(at, None, stats);
        }
        let parked = &mut self.links[at].parked;
        self.idle.extend(parked.drain(..));
        if stats.phase == Phase::Running {
            self.dispatch(stats);
        }
    }

    fn on_connected(&mut self, at: usize, stats: &mut Stats) {
        stats.connected += 1;
        let link = &mut self.links[at];
        link.retry_after = RECONNECT_FIRST;
        let Some(connection) = &mut link.connection else {
            return;
        };
        for &n in &link.streams {
            let plan = &self.plan.streams[n];
            let id = connection.open(plan.method, &plan.messages);
            link.owners.insert(id, Owner::Stream(n));
            self.streams[n].stream_id = id;
            self.streams[n].input.clear();
            (self.streams[n].ready, self.streams[n].open) = (0, true);
        }
        self.idle.extend(link.parked.drain(..));
    }

    /// Closes connection `at`, records its calls as failed, and schedules a reconnect.
    fn on_connection_lost(&mut self, at: usize, error: Option<&io::Error>, stats: &mut Stats) {
        let link = &mut self.links[at];
        let Some(mut connection) = link.connection.take() else {
            return;
        };
        let _ = self
            .poll
            .registry()
            .deregister(connection.socket.stream.source());
        stats.connected -= u64::from(connection.established);
        link.retry_at = Instant::now() + link.retry_after;
        link.retry_after = (link.retry_after * 2).min(RECONNECT_MAX);
        let reason = error.map_or("retired".to_owned(), ToString::to_string);
        let why = status(
            http2::CODE_UNAVAILABLE,
            &format!("connection lost: {reason}"),
        );
        if link.owners.is_empty() && error.is_some() {
            stats.error(self.plan.operations.len(), &why);
        }
        for (_, owner) in link.owners.drain() {
            match owner {
                Owner::Client(client) => {
                    let state = &mut self.clients.all[client];
                    state.kept_stream = 0;
                    if !state.busy {
                        continue;
                    }
                    stats.error(state.operation, &why);
                    state.busy = false;
                    self.in_flight -= 1;
                    link.parked.push(client);
                }
                Owner::Stream(n) => {
                    stats.error(self.plan.operations.len(), &why);
                    self.streams[n].open = false;
                }
            }
        }
    }

    /// Reconnects closed connections and cancels calls that have timed out. Returns an error if the load has been
    /// unable to run for longer than `dial_timeout`.
    fn tick(&mut self, stats: &mut Stats) -> io::Result<()> {
        let now = Instant::now();
        for at in 0..self.links.len() {
            if self.links[at].connection.is_none() && now >= self.links[at].retry_at {
                self.connect(at)?;
            }
        }
        self.expire(stats);
        let progress = stats.phase == Phase::Draining
            || (stats.connected > 0 && stats.phase == Phase::Running);
        if progress {
            self.down_since = None;
        } else if now - *self.down_since.get_or_insert(now) > self.plan.dial_timeout {
            let last = stats
                .errors
                .keys()
                .next_back()
                .map(|(_, _, why)| why.clone());
            return Err(io::Error::other(format!(
                "{} of {} connections and {} of {} streams up within {:.1} s{}",
                stats.connected,
                self.links.len(),
                stats.ready_streams,
                self.streams.len(),
                self.plan.dial_timeout.as_secs_f64(),
                last.map(|why| format!(": {why}")).unwrap_or_default()
            )));
        }
        Ok(())
    }

    fn connect(&mut self, at: usize) -> io::Result<()> {
        let endpoint = &self.plan.endpoints[at % self.plan.endpoints.len()];
        let mut tcp = TcpStream::connect(endpoint.address)?;
        socket::tune(&tcp, None);
        let tls = endpoint.tls.as_ref().map(ClientTls::connect).transpose()?;
        let both = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut tcp, Token(at), both)?;
        let secure = tls.is_some();
        let socket = Socket::new(stream::Stream::Tcp(tcp), tls);
        let connection = Connection::new(
            socket,
            secure,
            &endpoint.authority,
            self.plan.token.as_deref(),
            &self.plan.methods,
        );
        self.links[at].connection = Some(connection);
        Ok(())
    }

    fn expire(&mut self, stats: &mut Stats) {
        let now = self.now();
        for n in 0..self.clients.all.len() {
            let client = &mut self.clients.all[n];
            if !client.busy || now < client.deadline {
                continue;
            }
            client.busy = false;
            client.kept_stream = 0;
            let (at, id, operation) = (client.link, client.stream_id, client.operation);
            let was_answered = self.plan.wait_after(operation).is_some()
                && self.streams[self.plan.stream_of(n)].position.cancel(n);
            let why = if was_answered {
                "timed out waiting for a stream to catch up"
            } else {
                self.links[at].owners.remove(&id);
                if let Some(connection) = &mut self.links[at].connection {
                    connection.reset(id);
                }
                "timed out waiting for a response"
            };
            stats.error(operation, &status(CODE_DEADLINE_EXCEEDED, why));
            self.in_flight -= 1;
            self.idle.push_back(n);
            self.mark_dirty(at);
        }
    }
}
