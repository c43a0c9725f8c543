//! A non-blocking socket, plaintext or TLS, with its write buffer.
//!
//! Sockets are registered once, edge-triggered for both directions, so no system call is spent on changing interest. In
//! exchange, the owner must read until no data is left. [`Socket::read`] reports that condition and remembers it.

use super::failures::Reporter;
use super::send_queue::unacknowledged_bytes;
use super::stream::Stream;
use super::tls::session::{HANDSHAKE_RECORD, Session, Stop};
use mio::net::TcpStream;
use openssl::x509::X509;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

/// A write buffer that grew beyond this is freed when it has drained.
const KEPT_BUFFER_BYTES: usize = 16 << 10;
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

pub struct Socket {
    pub stream: Stream,
    tls: Option<Box<Session>>,
    /// The other side may use plaintext, which its first byte will show. Nothing is sent until that byte arrives.
    or_plain: bool,
    /// The reporter for the failure that closes the connection.
    pub reporter: Option<Box<Reporter>>,
    /// With TLS, plaintext that awaits encryption. It is collected so that small frames share a record.
    plain: Vec<u8>,
    out: Vec<u8>,
    written: usize,
    is_full: bool,
    /// All bytes that the kernel has accepted.
    sent_bytes: u64,
    /// When the kernel last accepted output. The owner of a socket that is measured must set it.
    pub written_at: Option<Instant>,
    /// The bytes that the other side had acknowledged at the last measurement, and the time of its last progress. The
    /// time is `None` if no output was outstanding.
    received: (u64, Option<Instant>),
    /// Whether the kernel may have unread data.
    pub readable: bool,
    /// The other side has closed the connection. A short read then does not mean that reading can stop, because the EOF
    /// is still to be read.
    pub hung_up: bool,
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    Bytes(usize),
    Nothing,
    End,
}

/// Sets the options for every TCP connection: `TCP_NODELAY`, and keep-alive to detect dead peers.
///
/// `user_timeout` is how long sent data may stay unacknowledged. Errors are ignored, because the socket works without
/// these options.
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

impl Socket {
    pub fn new(stream: Stream, tls: Option<Session>) -> Self {
        Socket {
            stream,
            tls: tls.map(Box::new),
            or_plain: false,
            reporter: None,
            plain: Vec::new(),
            out: Vec::new(),
            written: 0,
            is_full: false,
            sent_bytes: 0,
            written_at: None,
            received: (0, None),
            readable: true,
            hung_up: false,
        }
    }

    /// Allows the other side to use plaintext instead of TLS. Its first byte decides.
    pub fn accept_plain(&mut self) {
        self.or_plain = self.tls.is_some();
    }

    /// Peeks at the first byte to detect TLS or plaintext. Returns `None` once the protocol is known, and otherwise the
    /// result for the read to return.
    fn detect_tls(&mut self) -> io::Result<Option<ReadOutcome>> {
        let mut first = [0];
        loop {
            match self.stream.peek(&mut first) {
                Ok(0) => return Ok(Some(ReadOutcome::End)),
                Ok(_) => break,
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.readable = false;
                    return Ok(Some(ReadOutcome::Nothing));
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

    pub fn uses_tls(&self) -> bool {
        self.tls.is_some()
    }

    pub fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.is_established())
    }

    pub fn is_tls_established(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_established())
    }

    pub fn alpn_is_h2(&self) -> bool {
        self.tls
            .as_ref()
            .is_some_and(|tls| tls.protocol() == Some(b"h2"))
    }

    /// Returns the common name of the other side's verified TLS certificate, if there is one. The handshake must be
    /// complete.
    pub fn common_name(&self) -> Option<Vec<u8>> {
        self.tls.as_ref()?.common_name().map(String::into_bytes)
    }

    /// Returns whether the other side has presented a certificate that was accepted.
    pub fn is_authenticated(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_authenticated())
    }

    /// Returns the other side's certificate if the listener requires it to match the source address.
    pub fn certificate_for_source_check(&self) -> Option<X509> {
        self.tls
            .as_ref()
            .filter(|tls| tls.checks_source)?
            .certificate()
    }

    /// Returns the number of bytes that wait to be written.
    pub fn pending(&self) -> usize {
        self.plain.len() + self.out.len() - self.written
    }

    /// Returns whether the kernel has refused a part of the last write.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the memory of the output that the other side has not received, in this process and in the kernel. Also
    /// returns the time of its last progress.
    ///
    /// Progress is dated by the last write. Measurements are rare, so their own time would make a client that stopped
    /// reading long ago look as recent as a client that still reads.
    pub fn measure_send_buffers(&mut self) -> (usize, Option<Instant>) {
        let kernel_bytes = match self.received.0 < self.sent_bytes {
            true => unacknowledged_bytes(&self.stream),
            false => 0,
        };
        let received_bytes = self.sent_bytes.saturating_sub(kernel_bytes as u64);
        if received_bytes > self.received.0 || self.received.1.is_none() {
            self.received = (received_bytes, self.written_at);
        }
        let own_bytes = match self.pending() {
            0 => 0,
            _ => self.plain.capacity() + self.out.capacity(),
        };
        if own_bytes + kernel_bytes == 0 {
            self.received.1 = None; // An idle client is not stalled.
        }
        (own_bytes + kernel_bytes, self.received.1)
    }

    /// Makes the kernel discard the unsent data when the socket is closed. It would otherwise keep it for minutes.
    pub fn reset_on_close(&self) {
        let _ = self.stream.socket().set_linger(Some(Duration::ZERO));
    }

    /// Reads plaintext into `buf`, decrypting it if TLS is in use. `ReadOutcome::Nothing` means that no more data is
    /// available for now.
    pub fn read(&mut self, buf: &mut [u8]) -> io::Result<ReadOutcome> {
        if self.or_plain {
            if !self.readable {
                return Ok(ReadOutcome::Nothing);
            }
            if let Some(got) = self.detect_tls()? {
                return Ok(got);
            }
        }
        loop {
            let Some(tls) = &mut self.tls else {
                return self.read_plain(buf);
            };
            match tls.read(buf, &mut self.out) {
                Ok(n) => return Ok(ReadOutcome::Bytes(n)),
                Err(Stop::Starved) => {}
                Err(Stop::Closed) => return Ok(ReadOutcome::End),
                Err(Stop::Failed(reason)) => return Err(self.tls_failed(reason)),
            }
            // A client that closes without sending anything has only checked whether the port is open.
            let is_mid_handshake = tls.is_mid_handshake();
            match (self.read_plain(buf), &mut self.tls) {
                (Ok(ReadOutcome::Bytes(n)), Some(tls)) => tls.receive(&buf[..n]),
                (Ok(ReadOutcome::End), _) if is_mid_handshake => {
                    self.report("EOF".into());
                    return Ok(ReadOutcome::End);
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

    /// Records the reason for closing the connection. Only the first reason is kept.
    pub fn report(&mut self, reason: String) {
        if let Some(reporter) = self.reporter.take() {
            reporter.failed(reason);
        }
    }

    /// Queues bytes; [`Socket::flush`] writes them.
    pub fn send(&mut self, bytes: &[u8]) {
        self.queue().extend_from_slice(bytes);
    }

    /// Returns the buffer to which a sender appends plaintext.
    pub fn queue(&mut self) -> &mut Vec<u8> {
        match self.tls {
            None => &mut self.out,
            Some(_) => &mut self.plain,
        }
    }

    /// Queues a TLS close_notify alert. Does nothing on a plaintext connection.
    pub fn send_close(&mut self) {
        if self.or_plain {
            return;
        }
        if let (Ok(()), Some(tls)) = (self.encrypt(), &mut self.tls) {
            tls.close(&mut self.out);
        }
    }

    /// Encrypts the queued plaintext into TLS records. The plaintext stays queued until the handshake is complete.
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

    /// Writes as much as the kernel accepts, and returns the number of bytes written. The rest waits for a writable
    /// event.
    pub fn flush(&mut self) -> io::Result<usize> {
        let encrypted = self.encrypt();
        let written = self.write_out(); // also after a TLS failure, whose alert tells the other side the cause
        self.is_full = self.written < self.out.len();
        encrypted.and(written)
    }

    fn write_out(&mut self) -> io::Result<usize> {
        let before = self.written;
        let mut total = 0;
        while self.written < self.out.len() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(n) => {
                    self.written += n;
                    self.sent_bytes += n as u64;
                }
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

    fn read_plain(&mut self, buf: &mut [u8]) -> io::Result<ReadOutcome> {
        if !self.readable {
            return Ok(ReadOutcome::Nothing);
        }
        loop {
            match self.stream.read(buf) {
                Ok(0) => return Ok(ReadOutcome::End),
                Ok(n) => {
                    // A short read has emptied the kernel's buffer (see epoll(7)). Later data raises a new event.
                    self.readable = n == buf.len() || self.hung_up;
                    return Ok(ReadOutcome::Bytes(n));
                }
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    self.readable = false;
                    return Ok(ReadOutcome::Nothing);
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }
}
