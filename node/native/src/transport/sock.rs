//! A non-blocking socket, plain or under TLS, with what waits to be written on it.
//!
//! Sockets are registered edge-triggered for both directions once, so no system call is spent on changing interest. The
//! price is that the owner must read until there is nothing more; [`Sock::read`] says so, and remembers.

use super::handshakes::Reporter;
use super::stream::Stream;
use super::tls::session::{Session, Stop, HANDSHAKE_RECORD};
use mio::net::TcpStream;
use std::io::{self, ErrorKind};
use std::time::Duration;

/// A write buffer that grew beyond this is freed when it has drained.
const KEPT_BUFFER_BYTES: usize = 16 << 10;
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

pub struct Sock {
    pub stream: Stream,
    tls: Option<Box<Session>>,
    /// The other side may speak without TLS: its first byte will tell. Until then nothing is said to it.
    or_plain: bool,
    /// Under TLS: who hears of a handshake that fails.
    pub reporter: Option<Box<Reporter>>,
    /// Under TLS: plain bytes, gathered so that small frames share a record.
    plain: Vec<u8>,
    out: Vec<u8>,
    written: usize,
    /// Whether the kernel may have bytes for us.
    pub readable: bool,
    /// The other side has closed; a short read does not mean that all has been read.
    pub hung_up: bool,
}

/// What a read brought.
#[derive(Debug, PartialEq, Eq)]
pub enum Got {
    Bytes(usize),
    Nothing,
    End,
}

/// Sets what every connection wants: no delay of small packets, and an end to dead peers. Best effort: a socket that
/// refuses an option still works. `user_timeout`: how long sent data may stay unacknowledged.
pub fn tune(tcp: &TcpStream, user_timeout: Option<Duration>) {
    let socket = socket2::SockRef::from(tcp);
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_user_timeout(user_timeout);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(3);
    let _ = socket.set_tcp_keepalive(&keepalive);
}

impl Sock {
    pub fn new(stream: Stream, tls: Option<Session>) -> Self {
        Sock {
            stream,
            tls: tls.map(Box::new),
            or_plain: false,
            reporter: None,
            plain: Vec::new(),
            out: Vec::new(),
            written: 0,
            readable: true,
            hung_up: false,
        }
    }

    /// Takes a connection without TLS, too, if that is how the other side begins.
    pub fn accept_plain(&mut self) {
        self.or_plain = self.tls.is_some();
    }

    /// Looks at the first byte, and leaves it where it is. `None`: it is known now how the other side speaks.
    fn tell_apart(&mut self) -> io::Result<Option<Got>> {
        let mut first = [0];
        loop {
            match self.stream.peek(&mut first) {
                Ok(0) => return Ok(Some(Got::End)),
                Ok(_) => break,
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.readable = false;
                    return Ok(Some(Got::Nothing));
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        self.or_plain = false;
        if first[0] != HANDSHAKE_RECORD {
            self.tls = None;
            self.out.append(&mut self.plain);
        }
        Ok(None)
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.is_established())
    }

    pub fn alpn_is_h2(&self) -> bool {
        self.tls
            .as_ref()
            .is_some_and(|tls| tls.protocol() == Some(b"h2"))
    }

    /// Under TLS: whose certificate the other side has shown, and been checked by. (The handshake is over.)
    pub fn common_name(&self) -> Option<Vec<u8>> {
        self.tls.as_ref()?.common_name().map(String::into_bytes)
    }

    /// Whether the other side has presented a certificate that was accepted.
    pub fn is_authenticated(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_authenticated())
    }

    /// Bytes that wait to be written.
    pub fn pending(&self) -> usize {
        self.plain.len() + self.out.len() - self.written
    }

    /// Reads plain bytes into `buf`. `Nothing` means that the kernel has no more for now.
    pub fn read(&mut self, buf: &mut [u8]) -> io::Result<Got> {
        if self.or_plain {
            if !self.readable {
                return Ok(Got::Nothing);
            }
            if let Some(got) = self.tell_apart()? {
                return Ok(got);
            }
        }
        loop {
            let Some(tls) = &mut self.tls else {
                return self.read_plain(buf);
            };
            match tls.read(buf, &mut self.out) {
                Ok(n) => return Ok(Got::Bytes(n)),
                Err(Stop::Starved) => {}
                Err(Stop::Closed) => return Ok(Got::End),
                Err(Stop::Failed(reason)) => return Err(self.tls_failed(reason)),
            }
            // A client that closes without sending anything has only checked whether the port is open.
            let is_mid_handshake = tls.is_mid_handshake();
            match (self.read_plain(buf), &mut self.tls) {
                (Ok(Got::Bytes(n)), Some(tls)) => tls.receive(&buf[..n]),
                (Ok(Got::End), _) if is_mid_handshake => {
                    self.report("EOF".into());
                    return Ok(Got::End);
                }
                (Err(e), _) if is_mid_handshake => {
                    self.report(e.kind().to_string());
                    return Err(e);
                }
                (other, _) => return other,
            }
        }
    }

    fn tls_failed(&mut self, reason: Option<String>) -> io::Error {
        let text = reason.as_deref().unwrap_or("tls: the connection failed");
        let error = io::Error::new(ErrorKind::InvalidData, text);
        if let Some(reason) = reason {
            self.report(reason);
        }
        error
    }

    fn report(&mut self, reason: String) {
        if let Some(reporter) = self.reporter.take() {
            reporter.failed(reason);
        }
    }

    /// Queues bytes; [`Sock::flush`] writes them.
    pub fn send(&mut self, bytes: &[u8]) {
        match self.tls {
            None => self.out.extend_from_slice(bytes),
            Some(_) => self.plain.extend_from_slice(bytes),
        }
    }

    /// Says goodbye under TLS.
    pub fn send_close(&mut self) {
        if self.or_plain {
            return;
        }
        if let (Ok(()), Some(tls)) = (self.encrypt(), &mut self.tls) {
            tls.close(&mut self.out);
        }
    }

    /// Turns the gathered bytes into records. They keep waiting until the handshake is complete.
    fn encrypt(&mut self) -> io::Result<()> {
        let (Some(tls), false) = (&mut self.tls, self.or_plain) else {
            return Ok(());
        };
        let mut result = tls.handshake(&mut self.out);
        if result.is_ok() && !self.plain.is_empty() {
            result = tls.write(&self.plain, &mut self.out);
        }
        if result.is_ok() {
            self.plain.clear();
            if self.plain.capacity() > KEPT_BUFFER_BYTES {
                self.plain = Vec::new();
            }
        }
        match result {
            Ok(()) | Err(Stop::Starved) => Ok(()),
            Err(Stop::Closed) => Err(ErrorKind::BrokenPipe.into()),
            Err(Stop::Failed(reason)) => Err(self.tls_failed(reason)),
        }
    }

    /// Writes what the kernel takes; says how much that was. What is left waits for a writable event.
    pub fn flush(&mut self) -> io::Result<usize> {
        let encrypted = self.encrypt();
        let written = self.write_out(); // also after a TLS failure, whose alert tells the other side the cause
        encrypted.and(written)
    }

    fn write_out(&mut self) -> io::Result<usize> {
        let before = self.written;
        let mut total = 0;
        while self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(n) => self.written += n,
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    total = self.written - before;
                    if self.written > self.out.len() / 2 {
                        self.out.drain(..self.written);
                        self.written = 0;
                    }
                    return Ok(total);
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        total += self.written - before;
        self.written = 0;
        self.out.clear();
        if self.out.capacity() > KEPT_BUFFER_BYTES {
            self.out = Vec::new();
        }
        Ok(total)
    }

    fn read_plain(&mut self, buf: &mut [u8]) -> io::Result<Got> {
        if !self.readable {
            return Ok(Got::Nothing);
        }
        loop {
            match self.stream.read(buf) {
                Ok(0) => return Ok(Got::End),
                Ok(n) => {
                    // A short read has emptied the kernel's buffer (epoll(7)); what comes later raises an event.
                    self.readable = n == buf.len() || self.hung_up;
                    return Ok(Got::Bytes(n));
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.readable = false;
                    return Ok(Got::Nothing);
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }
}
