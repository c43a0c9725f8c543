//! The queue from Python to the event loop: replies and other commands.

use super::link_status::LinkStatus;
use super::listener_scope::Scope;
use super::message::{Arena, Message};
use super::stream_backlog::StreamBacklog;
use crate::transport::net::stream::Listener;
use crate::transport::net::tls::source::Verdict;
use crate::transport::net::tls::{ClientTls, ServerTls};
use crate::transport::protocol::http::HttpReply;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A request from Python to the reactor.
pub enum Command {
    Reply {
        call: u64,
        message: Message,
    },
    Finish {
        call: u64,
        code: u32,
        text: String,
    },
    StreamSend {
        call: u64,
        message: Message,
    },
    /// Switches a unary call to a response whose single message is sent in parts.
    ReplyInParts {
        call: u64,
        backlog: Arc<StreamBacklog>,
    },
    HttpReply {
        call: u64,
        reply: Box<HttpReply>,
    },
    PeerConnect {
        link: u64,
        target: Arc<PeerTarget>,
        status: Arc<LinkStatus>,
    },
    PeerResolved {
        link: u64,
        attempt: u64,
        addresses: std::io::Result<Vec<SocketAddr>>,
    },
    PeerSourceChecked {
        link: u64,
        hello: Vec<u8>,
        verdict: Verdict,
    },
    PeerDisconnect {
        link: u64,
    },
    PeerDecide {
        link: u64,
        accept: bool,
        text: Vec<u8>,
    },
    PeerSend {
        link: u64,
        epoch: u64,
        frame: Message,
    },
    Listen {
        socket: Listener,
        kind: ListenKind,
    },
    /// Gracefully closes the connection of a call.
    DrainCaller {
        call: u64,
    },
    /// Exempts the connection of a call from the limit on the memory of connections.
    KeepCaller {
        call: u64,
    },
    /// Gracefully closes the established HTTP/2 connections of all clients.
    DrainClients,
    Shutdown {
        grace: Duration,
    },
}

/// The destination of an outbound link, and the hello that it sends first.
pub struct PeerTarget {
    pub host: String,
    pub port: u16,
    pub hello: Vec<u8>,
    pub tls: Option<ClientTls>,
}

#[derive(Clone)]
pub enum ListenKind {
    Client(Scope, Option<ServerTls>),
    Peer(Option<ServerTls>),
}

#[derive(Default)]
pub struct Outbox {
    pub arena: Arena,
    pub commands: Vec<Command>,
}

impl Outbox {
    pub fn clear(&mut self) {
        self.arena.clear();
        self.commands.clear();
    }
}
