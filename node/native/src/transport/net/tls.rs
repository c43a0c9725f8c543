//! TLS through the system's OpenSSL. Files are read and checked when they are configured, not at the first handshake.
//!
//! Certificates are renewed while the member runs. Listeners and links therefore share a slot with the current [`Material`],
//! and read it for each handshake. Material is complete before it enters the slot, so no handshake reads a file or sees half
//! of a renewal. An established connection is not affected by a renewal.
//!
//! A running cluster switches to TLS one member at a time. With `or_plain`, a listener also accepts plaintext on the same
//! port, and a link alternates between TLS and plaintext until it connects.

mod expiry;
mod files;
mod paths;
mod protocol;
pub mod session;
pub mod source;
mod trust;

use crate::locks::lock;
use files::{Files, Identity, Validity};
use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{AlpnError, Ssl, SslContext, SslVerifyMode, select_next_proto};
use protocol::Protocol;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use session::Session;
use std::io;
use std::sync::{Arc, Mutex};
pub use trust::Host;
use trust::Trust;

/// Application protocols in order of preference, in ALPN's wire format.
type Alpn = &'static [u8];
pub const HTTP2_OR_HTTP1: Alpn = b"\x02h2\x08http/1.1";
pub const HTTP2: Alpn = b"\x02h2";
pub const HTTP1: Alpn = b"\x08http/1.1";
pub const NO_ALPN: Alpn = b"";

/// The OpenSSL contexts and trust settings built from one set of files.
struct Material {
    /// `None` if no certificate is configured.
    server: Option<SslContext>,
    client: SslContext,
    /// None without a CA file.
    trust: Option<Arc<Trust>>,
    require_client_cert: bool,
    /// A link without a CA file accepts any server.
    trust_any_server: bool,
    /// A peer listener compares source addresses with certificates.
    check_source_address: bool,
    validity: Option<Validity>,
    issuers_expiry: Option<i64>,
    files_digest: [u8; 32],
}

type Slot = Arc<Mutex<Arc<Material>>>;

/// The TLS settings of a listener.
#[derive(Clone)]
pub struct ServerTls {
    slot: Slot,
    protocols: Alpn,
    pub or_plain: bool,
}

impl ServerTls {
    pub fn accept(&self) -> io::Result<Session> {
        let material = lock(&self.slot).clone();
        // `TlsConfig::server` and `TlsConfig::renew` guarantee a certificate.
        let context = material.server.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let mut ssl = Ssl::new(context)?;
        ssl.set_accept_state();
        ssl.set_ex_data(protocols_index()?, self.protocols);
        let Some(trust) = material.trust.clone() else {
            return Ok(Session::unverified(ssl)?);
        };
        let mut mode = SslVerifyMode::PEER;
        mode.set(
            SslVerifyMode::FAIL_IF_NO_PEER_CERT,
            material.require_client_cert,
        );
        let mut session = Session::verified(ssl, mode, move |chain| trust.verify_client(chain))?;
        session.checks_source = material.check_source_address;
        Ok(session)
    }
}

/// Returns the ex-data index under which a server session stores its listener's ALPN protocols. This is needed because
/// listeners of different kinds share one context.
fn protocols_index() -> Result<Index<Ssl, Alpn>, ErrorStack> {
    static INDEX: Mutex<Option<Index<Ssl, Alpn>>> = Mutex::new(None);
    let mut index = lock(&INDEX);
    match *index {
        Some(index) => Ok(index),
        None => Ok(*index.insert(Ssl::new_ex_index()?)),
    }
}

/// The TLS settings of an outgoing connection.
#[derive(Clone)]
pub struct ClientTls {
    slot: Slot,
    /// The name that the server's certificate must have.
    host: Host,
    protocols: Alpn,
    pub or_plain: bool,
}

impl ClientTls {
    pub fn connect(&self) -> io::Result<Session> {
        let material = lock(&self.slot).clone();
        let mut ssl = Ssl::new(&material.client)?;
        ssl.set_connect_state();
        if !self.protocols.is_empty() {
            ssl.set_alpn_protos(self.protocols)?;
        }
        if let Host::Name(name) = &self.host {
            ssl.set_hostname(name)?;
        }
        let host = self.host.clone();
        match material.trust.clone() {
            Some(trust) => Ok(Session::verified(ssl, SslVerifyMode::PEER, move |chain| {
                trust.verify_server(chain, &host)
            })?),
            None if material.trust_any_server => Ok(Session::unverified(ssl)?),
            None => Err(io::ErrorKind::PermissionDenied.into()),
        }
    }
}

/// Certificates and TLS settings for listeners and links. `_engine.pyi` documents the parameters.
#[pyclass(frozen, module = "raftkv_node._engine")]
pub struct TlsConfig {
    slot: Slot,
    server_name: Option<Host>,
    or_plain: bool,
}

fn bad(text: impl Into<String>) -> PyErr {
    PyValueError::new_err(text.into())
}

fn parse_host(name: &str) -> PyResult<Host> {
    Host::parse(name).ok_or_else(|| bad(format!("{name:?} is not a valid server name")))
}

fn read_identity(
    files: &mut Files,
    cert_file: Option<&str>,
    key_file: Option<&str>,
) -> PyResult<Option<Identity>> {
    match (cert_file, key_file) {
        (Some(cert), Some(key)) => files.identity(cert, key).map(Some).map_err(bad),
        (None, None) => Ok(None),
        _ => Err(bad("cert_file and key_file must be set together")),
    }
}

fn server_context(
    protocol: &Protocol,
    identity: &Identity,
    trust: Option<&Trust>,
) -> Result<SslContext, ErrorStack> {
    let mut context = protocol.context(Some(identity))?;
    for authority in trust.iter().flat_map(|trust| &trust.authorities) {
        context.add_client_ca(authority)?;
    }
    let index = protocols_index()?;
    context.set_alpn_select_callback(move |ssl, offered| match ssl.ex_data(index).copied() {
        None | Some(NO_ALPN) => Err(AlpnError::NOACK),
        Some(own) => select_next_proto(own, offered).ok_or(AlpnError::ALERT_FATAL),
    });
    Ok(context.build())
}

#[pymethods]
impl TlsConfig {
    #[new]
    #[pyo3(signature = (cert_file=None, key_file=None, ca_file=None, require_client_cert=false, server_name=None,
        servers_only=false, *, client_cert_file=None, client_key_file=None, crl_file=None,
        allowed_common_names=Vec::new(), allowed_hostnames=Vec::new(), min_version="", max_version="",
        cipher_suites=Vec::new(), trust_any_server=false, check_source_address=false))]
    #[allow(clippy::too_many_arguments)] // keyword arguments in Python
    fn new(
        cert_file: Option<&str>,
        key_file: Option<&str>,
        ca_file: Option<&str>,
        require_client_cert: bool,
        server_name: Option<&str>,
        servers_only: bool,
        client_cert_file: Option<&str>,
        client_key_file: Option<&str>,
        crl_file: Option<&str>,
        allowed_common_names: Vec<String>,
        allowed_hostnames: Vec<String>,
        min_version: &str,
        max_version: &str,
        cipher_suites: Vec<String>,
        trust_any_server: bool,
        check_source_address: bool,
    ) -> PyResult<Self> {
        if check_source_address && !require_client_cert {
            return Err(bad("check_source_address needs require_client_cert"));
        }
        let protocol = Protocol::new(min_version, max_version, &cipher_suites).map_err(bad)?;
        let mut files = Files::default();
        let identity = read_identity(&mut files, cert_file, key_file)?;
        let client_identity = read_identity(&mut files, client_cert_file, client_key_file)?;
        let lists = crl_file.map(|path| files.revocation_lists(path));
        let revocation_lists = lists.transpose().map_err(bad)?.unwrap_or_default();
        let trust = match ca_file {
            Some(path) => Some(Trust {
                authorities: files.certificates(path).map_err(bad)?,
                revocation_lists,
                allowed_common_names,
                allowed_hosts: (allowed_hostnames.iter().map(|name| parse_host(name)))
                    .collect::<PyResult<_>>()?,
                servers_only,
            }),
            None if require_client_cert => return Err(bad("require_client_cert needs a ca_file")),
            None if allowed_common_names.len() + allowed_hostnames.len() > 0 => {
                return Err(bad("allowed certificate names require a trusted CA file"));
            }
            None => None,
        };
        let unusable = |e: ErrorStack| bad(format!("certificate and key cannot be used: {e}"));
        let server = (identity.as_ref()).map(|own| server_context(&protocol, own, trust.as_ref()));
        let client = protocol.context(client_identity.as_ref().or(identity.as_ref()));
        let own = [&identity, &client_identity].into_iter().flatten();
        let trusted = trust.as_ref().map_or(&[][..], |trust| &trust.authorities);
        let issuers_expiry = (own.clone())
            .filter_map(|own| expiry::of_issuers(own, trusted))
            .min();
        let material = Material {
            issuers_expiry,
            server: server.transpose().map_err(unusable)?,
            client: client.map_err(unusable)?.build(),
            trust: trust.map(Arc::new),
            require_client_cert,
            trust_any_server,
            check_source_address,
            validity: own
                .filter_map(|own| files::validity(&own.certificate))
                .reduce(|one, other| (one.0.max(other.0), one.1.min(other.1))),
            files_digest: files.digest(),
        };
        Ok(TlsConfig {
            slot: Arc::new(Mutex::new(Arc::new(material))),
            server_name: server_name.map(parse_host).transpose()?,
            or_plain: false,
        })
    }

    fn named(&self, server_name: &str) -> PyResult<Self> {
        Ok(TlsConfig {
            slot: self.slot.clone(),
            server_name: Some(parse_host(server_name)?),
            or_plain: self.or_plain,
        })
    }

    fn or_plain(&self) -> Self {
        TlsConfig {
            slot: self.slot.clone(),
            server_name: self.server_name.clone(),
            or_plain: true,
        }
    }

    fn renew(&self, renewed: &TlsConfig) -> PyResult<bool> {
        let new = renewed.material();
        let mut old = lock(&self.slot);
        if new.server.is_some() != old.server.is_some()
            || new.trust.is_some() != old.trust.is_some()
        {
            return Err(bad("renewed certificates must be of the same kind"));
        }
        let differs = new.files_digest != old.files_digest;
        if differs {
            *old = new;
        }
        Ok(differs)
    }

    #[getter]
    fn validity(&self) -> Option<Validity> {
        self.material().validity
    }

    #[getter]
    fn issuers_expiry(&self) -> Option<i64> {
        self.material().issuers_expiry
    }

    #[getter]
    fn authorities_validity(&self) -> Option<Validity> {
        let trust = self.material().trust.clone()?;
        let each = trust.authorities.iter();
        each.filter_map(|one| files::validity(one))
            .max_by_key(|validity| validity.1)
    }
}

impl TlsConfig {
    fn material(&self) -> Arc<Material> {
        lock(&self.slot).clone()
    }

    pub fn server(&self, protocols: Alpn) -> PyResult<ServerTls> {
        if self.material().server.is_none() {
            return Err(bad("a TLS listener needs cert_file and key_file"));
        }
        Ok(ServerTls {
            slot: self.slot.clone(),
            protocols,
            or_plain: self.or_plain,
        })
    }

    /// Returns the TLS settings for connections to `host`. A configured server name takes precedence over `host` in
    /// verification.
    pub fn client(&self, host: &str, protocols: Alpn) -> PyResult<ClientTls> {
        let material = self.material();
        if material.trust.is_none() && !material.trust_any_server {
            return Err(bad("a TLS link needs a ca_file to verify the peer"));
        }
        Ok(ClientTls {
            slot: self.slot.clone(),
            host: (self.server_name.clone()).map_or_else(|| parse_host(host), Ok)?,
            protocols,
            or_plain: self.or_plain,
        })
    }
}
