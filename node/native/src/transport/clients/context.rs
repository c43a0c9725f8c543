//! The state that the handling of a call needs: that of the event loop and that of the call's connection.

use super::admission::Admission;
use super::call_tracing::ConnectionTrace;
use super::calls::{Calls, Method};
use super::gateway::Gateway;
use crate::transport::net::timers::TimerWheel;
use crate::transport::queues::exchange::Exchange;
use crate::transport::queues::inbox::Inbox;
use crate::transport::queues::listener_scope::Scope;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Instant;

/// The reactor state that all connections share.
pub struct LoopContext {
    pub exchange: Arc<Exchange>,
    pub methods: HashMap<Vec<u8>, Method>,
    pub gateway: Option<Arc<Gateway>>,
    pub calls: Calls,
    pub inbox: Inbox,
    pub timers: TimerWheel,
    pub now: Instant,
    /// Number of reads in the current round from clients that are in a TLS handshake.
    pub handshake_steps: usize,
    /// The clients' send buffers at their last measurement, plus all output since then.
    pub send_buffer_bound_bytes: usize,
}

/// The per-connection state that stream handling needs.
pub struct ConnectionState {
    pub token: usize,
    pub scope: Scope,
    /// The client has presented a certificate that was accepted.
    pub(super) is_authenticated: bool,
    /// The common name of the client's certificate.
    pub(super) common_name: Option<Vec<u8>>,
    /// The client's address. `None` on a Unix socket.
    pub remote: Option<SocketAddr>,
    pub(super) trace: ConnectionTrace,
    /// Bytes of non-streaming responses that are still unsent.
    pub queued: usize,
    pub admission: Admission,
    /// Slots of the calls that are open, in any order.
    pub calls: Vec<u32>,
    /// Close as soon as what is pending is written.
    pub(super) closing: bool,
    /// A graceful GOAWAY has been sent. The final GOAWAY follows when the client acknowledges the accompanying ping.
    pub draining: bool,
    pub(super) drained: bool,
    pub(super) last_ping: Option<Instant>,
    pub(super) ping_strikes: u32,
    pub(super) sent_since_ping: bool,
    /// The latest `:authority`. It may precede the path, which shows whether the request needs it.
    pub(super) last_authority: Vec<u8>,
    pub(super) last_path: Vec<u8>,
    pub(super) last_method: Option<Method>,
    /// Bytes queued on all streaming calls of the connection.
    pub(super) streams_queued: Arc<AtomicI64>,
}

impl ConnectionState {
    pub fn new(token: usize, scope: Scope) -> Self {
        ConnectionState {
            token,
            scope,
            is_authenticated: false,
            common_name: None,
            remote: None,
            trace: ConnectionTrace::default(),
            queued: 0,
            admission: Admission::default(),
            calls: Vec::new(),
            closing: false,
            draining: false,
            drained: false,
            last_ping: None,
            ping_strikes: 0,
            sent_since_ping: false,
            last_authority: Vec::new(),
            last_path: Vec::new(),
            last_method: None,
            streams_queued: Arc::default(),
        }
    }
}

/// Handles the calls of one connection. The other files in this directory add its methods.
pub struct CallHandler<'a> {
    pub context: &'a mut LoopContext,
    pub connection: &'a mut ConnectionState,
}
