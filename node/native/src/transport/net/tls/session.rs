//! The TLS state of one connection. It works on buffers and never touches a socket.

use super::paths;
use super::trust::{self, Refusal};
use openssl::error::ErrorStack;
use openssl::ssl::{Error, ErrorCode, Ssl, SslRef, SslStream, SslVerifyMode};
use openssl::stack::StackRef;
use openssl::x509::{X509, X509StoreContextRef, X509VerifyResult};
use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, OnceLock};

/// A receive buffer that grew beyond this is freed when it has drained.
const KEPT_BUFFER_BYTES: usize = 4 << 10;
/// The first byte of a handshake record. Neither HTTP nor a link's preface begins with it.
pub(in crate::transport::net) const HANDSHAKE_RECORD: u8 = 0x16;
const ALERT_RECORD: u8 = 0x15;
/// OpenSSL reports a received alert as this reason code plus the number of the alert.
const ALERT_REASON_OFFSET: i32 = 1000;
const NO_PEER_CERTIFICATE_REASON: i32 = 199;

/// Encrypted bytes on their way into and out of OpenSSL.
#[derive(Default)]
struct Records {
    received: Vec<u8>,
    consumed: usize,
    /// OpenSSL asked for more than `received` holds during the current call.
    starved: bool,
    /// The socket's send buffer, lent for the duration of a call.
    outgoing: Vec<u8>,
}

impl Read for Records {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = (&self.received[self.consumed..]).read(buf)?;
        self.consumed += n;
        if n > 0 || buf.is_empty() {
            return Ok(n);
        }
        self.starved = true;
        self.consumed = 0;
        self.received.clear();
        if self.received.capacity() > KEPT_BUFFER_BYTES {
            self.received = Vec::new();
        }
        Err(ErrorKind::WouldBlock.into())
    }
}

impl Write for Records {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outgoing.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Handshaking,
    Established,
    Failed,
}

/// Why a call into OpenSSL produced nothing.
pub enum Stop {
    /// More bytes must be received first.
    Starved,
    /// The other side has closed the session.
    Closed,
    /// The session is unusable. Holds the log text if the handshake failed or was rejected.
    Failed(Option<String>),
}

type Verify = dyn Fn(&StackRef<X509>) -> Result<(), Refusal> + Send + Sync;

/// Verifies the other side of one session.
struct Verifier {
    verify: Box<Verify>,
    /// The result for the path that OpenSSL has picked. Unset until the other side sends a certificate.
    first_verdict: OnceLock<Result<(), Refusal>>,
}

impl Verifier {
    /// Returns whether the handshake continues. The context has no trust store, so OpenSSL's own pass only picks a path.
    /// It calls back once for each finding, and every call gets the same answer.
    fn during_handshake(&self, context: &mut X509StoreContextRef) -> bool {
        let verdict = self.first_verdict.get_or_init(|| match context.chain() {
            Some(chain) => (self.verify)(chain),
            None => Err(Refusal::new("no certificate")),
        });
        // Discard the errors that attempts with other anchors have left.
        drop(ErrorStack::get());
        // The binding exposes the full list of sent certificates only after the handshake. A refusal that another path
        // might avoid is therefore postponed until then.
        let chain = context.chain();
        let is_final = |refusal: &&Refusal| !chain.is_some_and(|c| refusal.depends_on_path(c));
        let refusal = verdict.as_ref().err().filter(is_final);
        context.set_error(refusal.map_or(X509VerifyResult::OK, |refusal| refusal.result));
        refusal.is_none()
    }

    /// Makes the final verification decision. Returns whether the other side has presented a certificate, or the reason
    /// for rejecting it.
    fn after_handshake(&self, ssl: &SslRef) -> Result<bool, Refusal> {
        let Some(leaf) = ssl.peer_certificate() else {
            return Ok(false);
        };
        let refusal = match self.first_verdict.get() {
            Some(Ok(())) => return Ok(true),
            Some(Err(refusal)) => refusal.clone(),
            None => return Err(Refusal::new("the certificate was not verified")),
        };
        let paths = paths::candidates(&leaf, ssl.peer_cert_chain().into_iter().flatten())?;
        let is_accepted = paths.iter().any(|path| (self.verify)(path).is_ok());
        drop(ErrorStack::get());
        is_accepted.then_some(true).ok_or(refusal)
    }
}

pub struct Session {
    stream: SslStream<Records>,
    stage: Stage,
    /// None if the other side is not verified, and after the handshake.
    verifier: Option<Arc<Verifier>>,
    is_authenticated: bool,
    first_byte: Option<u8>,
    /// The owner of the session must compare the certificate with the source address.
    pub checks_source: bool,
}

impl Session {
    /// Creates a session that does not verify the other side.
    pub fn unverified(ssl: Ssl) -> Result<Self, ErrorStack> {
        Ok(Session {
            stream: SslStream::new(ssl, Records::default())?,
            stage: Stage::Handshaking,
            verifier: None,
            is_authenticated: false,
            first_byte: None,
            checks_source: false,
        })
    }

    /// Creates a session in which `verify` accepts or rejects the other side's certificate chain.
    pub fn verified(
        mut ssl: Ssl,
        mode: SslVerifyMode,
        verify: impl Fn(&StackRef<X509>) -> Result<(), Refusal> + Send + Sync + 'static,
    ) -> Result<Self, ErrorStack> {
        let verifier = Arc::new(Verifier {
            verify: Box::new(verify),
            first_verdict: OnceLock::new(),
        });
        let exchange = verifier.clone();
        ssl.set_verify_callback(mode, move |_, context| exchange.during_handshake(context));
        let mut session = Session::unverified(ssl)?;
        session.verifier = Some(verifier);
        Ok(session)
    }

    pub(in crate::transport::net) fn is_established(&self) -> bool {
        self.stage == Stage::Established
    }

    /// Returns whether the other side has started a handshake that is not complete.
    pub(in crate::transport::net) fn is_mid_handshake(&self) -> bool {
        self.stage == Stage::Handshaking && self.first_byte.is_some()
    }

    pub fn protocol(&self) -> Option<&[u8]> {
        self.stream.ssl().selected_alpn_protocol()
    }

    /// Returns whether the other side has presented a certificate that was accepted.
    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// Returns the common name of the other side's accepted certificate.
    pub fn common_name(&self) -> Option<String> {
        trust::common_name(self.certificate()?.as_ref())
    }

    /// Returns the other side's accepted certificate.
    pub fn certificate(&self) -> Option<X509> {
        self.stream
            .ssl()
            .peer_certificate()
            .filter(|_| self.is_authenticated())
    }

    /// Takes bytes from the socket. Call only after [`Stop::Starved`], which bounds the buffer to one read.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.first_byte = self.first_byte.or(bytes.first().copied());
        self.stream.get_mut().received.extend_from_slice(bytes);
    }

    /// Advances the handshake, if it is not complete. Records to send are appended to `out`.
    pub fn handshake(&mut self, out: &mut Vec<u8>) -> Result<(), Stop> {
        if self.is_established() {
            return Ok(());
        }
        self.call(out, SslStream::do_handshake)?;
        let verifier = self.verifier.take();
        match verifier.map_or(Ok(false), |verifier| {
            verifier.after_handshake(self.stream.ssl())
        }) {
            Ok(is_authenticated) => self.is_authenticated = is_authenticated,
            Err(refusal) => {
                self.stage = Stage::Failed;
                return Err(Stop::Failed(Some(refusal.reason)));
            }
        }
        self.stage = Stage::Established;
        Ok(())
    }

    /// Decrypts at most one record into `buf`.
    pub fn read(&mut self, buf: &mut [u8], out: &mut Vec<u8>) -> Result<usize, Stop> {
        self.handshake(out)?;
        self.call(out, |stream| stream.ssl_read(buf))
    }

    /// Encrypts all of `plain` into `out`. The session must be established. After an error nothing was written.
    pub fn write(&mut self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), Stop> {
        out.reserve(plain.len() + plain.len() / 256 + 64); // with room for headers and tags
        self.call(out, |stream| stream.ssl_write(plain)).map(drop)
    }

    pub fn close(&mut self, out: &mut Vec<u8>) {
        if self.is_established() {
            let _ = self.call(out, SslStream::shutdown);
        }
    }

    fn call<T>(
        &mut self,
        out: &mut Vec<u8>,
        operation: impl FnOnce(&mut SslStream<Records>) -> Result<T, Error>,
    ) -> Result<T, Stop> {
        if self.stage == Stage::Failed {
            return Err(Stop::Failed(None));
        }
        std::mem::swap(out, &mut self.stream.get_mut().outgoing);
        let result = operation(&mut self.stream);
        let records = self.stream.get_mut();
        std::mem::swap(out, &mut records.outgoing);
        // The error's own code depends on the thread's error queue, which Python's use of OpenSSL shares.
        let starved = std::mem::take(&mut records.starved);
        result.map_err(|error| match error.code() {
            _ if starved => Stop::Starved,
            ErrorCode::ZERO_RETURN => Stop::Closed,
            _ => {
                let reason = self.handshake_failure(&error);
                self.stage = Stage::Failed;
                Stop::Failed(reason)
            }
        })
    }

    /// Returns the log text for a handshake error, in Go's wording where Go has one. Returns `None` for an error after
    /// a successful handshake.
    fn handshake_failure(&self, error: &Error) -> Option<String> {
        let verdict = self.verifier.as_ref().and_then(|v| v.first_verdict.get());
        if let Some(Err(refusal)) = verdict {
            return Some(refusal.reason.clone());
        }
        let errors = error.ssl_error().map_or(&[][..], ErrorStack::errors);
        let has = |code| errors.iter().any(|error| error.reason_code() == code);
        // In TLS 1.3 a client learns that its certificate is refused after its own part of the handshake.
        if let Some(alert) = (1..=u8::MAX).find(|&n| has(ALERT_REASON_OFFSET + i32::from(n))) {
            return Some(format!("remote error: tls: {}", alert_name(alert)));
        }
        let cause = match self.first_byte {
            _ if self.is_established() => return None,
            Some(byte) if byte != HANDSHAKE_RECORD && byte != ALERT_RECORD => {
                "first record does not look like a TLS handshake"
            }
            _ if has(NO_PEER_CERTIFICATE_REASON) => "client didn't provide a certificate",
            _ => {
                let reason = errors.iter().find_map(|error| error.reason());
                reason.unwrap_or("handshake failed")
            }
        };
        Some(format!("tls: {cause}"))
    }
}

fn alert_name(alert: u8) -> String {
    let name = match alert {
        40 => "handshake failure",
        42 => "bad certificate",
        43 => "unsupported certificate",
        44 => "revoked certificate",
        45 => "expired certificate",
        46 => "unknown certificate",
        48 => "unknown certificate authority",
        51 => "error decrypting message",
        70 => "protocol version not supported",
        116 => "certificate required",
        _ => return format!("alert({alert})"),
    };
    name.into()
}
