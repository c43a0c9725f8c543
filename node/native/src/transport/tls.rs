//! TLS by rustls (ring provider): certificates from files, checked when they are named, not at the first handshake.
//!
//! Certificates are renewed while the node runs. So listeners and links don't hold a configuration, but the place where
//! the present one lies, and look there at each handshake. What is put there is complete and checked: no handshake reads
//! a file, none can meet half of a renewal, and a connection keeps what it began with.
//!
//! A living cluster goes over to TLS member by member. Meanwhile a listener takes plain connections on the same port, too,
//! and a link that comes to nothing by TLS tries without it: `or_plain`.

use super::mutual::AlsoServers;
use super::shared::lock;
use super::x509::{self, Validity};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::{Arc, Mutex};

/// What the files hold, and what rustls makes of it.
struct Material {
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    authorities: Option<Vec<CertificateDer<'static>>>,
    /// Without the protocols that a listener offers; None without an identity.
    server: Option<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Material {
    fn is_same(&self, other: &Material) -> bool {
        let identity = match (&self.identity, &other.identity) {
            (Some((chain, key)), Some((others, other))) => {
                chain == others && key.secret_der() == other.secret_der()
            }
            (None, None) => true,
            _ => false,
        };
        identity && self.authorities == other.authorities
    }
}

/// Where the present material lies.
type Place = Arc<Mutex<Arc<Material>>>;

/// How a listener speaks TLS.
pub struct ListenerTls {
    place: Place,
    protocols: Vec<Vec<u8>>,
    pub or_plain: bool,
    /// The configuration with the protocols, and what it was made of.
    made: Mutex<Option<(Arc<Material>, Arc<ServerConfig>)>>,
}

pub type ServerTls = Arc<ListenerTls>;

impl ListenerTls {
    /// For the next handshake. None: there is no certificate, which [`TlsConfig::server`] has ruled out.
    pub fn config(&self) -> Option<Arc<ServerConfig>> {
        let material = lock(&self.place).clone();
        let mut made = lock(&self.made);
        if let Some((of, config)) = &*made {
            if Arc::ptr_eq(of, &material) {
                return Some(config.clone());
            }
        }
        let mut config = material.server.clone()?;
        config.alpn_protocols = self.protocols.clone();
        let config = Arc::new(config);
        *made = Some((material, config.clone()));
        Some(config)
    }
}

/// How an outgoing link speaks TLS.
#[derive(Clone)]
pub struct ClientTls {
    place: Place,
    /// What the certificate must name; None: the host that is connected to.
    pub server_name: Option<ServerName<'static>>,
    pub or_plain: bool,
}

impl ClientTls {
    /// For the next handshake.
    pub fn config(&self) -> Arc<ClientConfig> {
        lock(&self.place).client.clone()
    }
}

/// Certificates for a listener or a link; see the type stub.
#[pyclass(frozen, module = "raftkv_node._engine")]
pub struct TlsConfig {
    place: Place,
    server_name: Option<ServerName<'static>>,
    or_plain: bool,
}

fn bad(text: String) -> PyErr {
    PyValueError::new_err(text)
}

fn read_certificates(path: &str) -> PyResult<Vec<CertificateDer<'static>>> {
    let certificates: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|e| bad(format!("cannot read certificates from {path}: {e}")))?;
    if certificates.is_empty() {
        return Err(bad(format!("{path} holds no PEM certificate")));
    }
    Ok(certificates)
}

fn parse_name(name: &str) -> PyResult<ServerName<'static>> {
    ServerName::try_from(name.to_owned()).map_err(|_| bad(format!("{name:?} is no server name")))
}

#[pymethods]
impl TlsConfig {
    #[new]
    #[pyo3(signature = (cert_file=None, key_file=None, ca_file=None, require_client_cert=false, server_name=None, servers_only=false))]
    fn new(
        cert_file: Option<&str>,
        key_file: Option<&str>,
        ca_file: Option<&str>,
        require_client_cert: bool,
        server_name: Option<&str>,
        servers_only: bool,
    ) -> PyResult<Self> {
        let identity = match (cert_file, key_file) {
            (Some(cert), Some(key)) => {
                let chain = read_certificates(cert)?;
                let key = PrivateKeyDer::from_pem_file(key)
                    .map_err(|e| bad(format!("cannot read the private key in {key}: {e}")))?;
                Some((chain, key))
            }
            (None, None) => None,
            _ => return Err(bad("cert_file and key_file go together".into())),
        };
        let authorities = ca_file.map(read_certificates).transpose()?;
        if require_client_cert && authorities.is_none() {
            return Err(bad("require_client_cert needs a ca_file".into()));
        }
        let roots = make_roots(ca_file.unwrap_or_default(), authorities.as_deref())?;
        let server_name = server_name.map(parse_name).transpose()?;
        let server = match &identity {
            None => None,
            // A key that does not fit its certificate is found here.
            Some((chain, key)) => Some(make_server(
                chain,
                key,
                authorities.is_some().then(|| roots.clone()),
                require_client_cert,
                servers_only,
            )?),
        };
        let client = Arc::new(make_client(identity.as_ref(), roots)?);
        let material = Material {
            identity,
            authorities,
            server,
            client,
        };
        Ok(TlsConfig {
            place: Arc::new(Mutex::new(Arc::new(material))),
            server_name,
            or_plain: false,
        })
    }

    fn named(&self, server_name: &str) -> PyResult<Self> {
        Ok(TlsConfig {
            place: self.place.clone(),
            server_name: Some(parse_name(server_name)?),
            or_plain: self.or_plain,
        })
    }

    fn or_plain(&self) -> Self {
        TlsConfig {
            place: self.place.clone(),
            server_name: self.server_name.clone(),
            or_plain: true,
        }
    }

    fn renew(&self, renewed: &TlsConfig) -> PyResult<bool> {
        let new = renewed.material();
        let mut old = lock(&self.place);
        if new.identity.is_some() != old.identity.is_some()
            || new.authorities.is_some() != old.authorities.is_some()
        {
            return Err(bad("renewed certificates must be of the same kind".into()));
        }
        let differs = !new.is_same(&old);
        if differs {
            *old = new;
        }
        Ok(differs)
    }

    #[getter]
    fn validity(&self) -> Option<Validity> {
        let material = self.material();
        let (chain, _) = material.identity.as_ref()?;
        x509::validity(chain.first()?)
    }

    #[getter]
    fn authorities_validity(&self) -> Option<Validity> {
        let material = self.material();
        let each = material.authorities.iter().flatten();
        each.filter_map(|one| x509::validity(one))
            .max_by_key(|validity| validity.1)
    }
}

fn make_roots(path: &str, authorities: Option<&[CertificateDer]>) -> PyResult<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    for certificate in authorities.into_iter().flatten() {
        roots.add(certificate.clone().into_owned()).map_err(|e| {
            bad(format!(
                "{path} holds a certificate that cannot be an authority: {e}"
            ))
        })?;
    }
    Ok(Arc::new(roots))
}

fn make_server(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    roots: Option<Arc<RootCertStore>>,
    require_client_cert: bool,
    servers_only: bool,
) -> PyResult<ServerConfig> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|e| bad(e.to_string()))?;
    let builder = match roots {
        None => builder.with_no_client_auth(),
        Some(roots) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider);
            let verifier = if require_client_cert {
                verifier
            } else {
                verifier.allow_unauthenticated()
            };
            let mut verifier = verifier.build().map_err(|e| bad(e.to_string()))?;
            if servers_only {
                verifier = Arc::new(AlsoServers::new(verifier, roots));
            }
            builder.with_client_cert_verifier(verifier)
        }
    };
    builder
        .with_single_cert(chain.to_vec(), key.clone_key())
        .map_err(|e| bad(format!("certificate and key cannot be used: {e}")))
}

fn make_client(
    identity: Option<&(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    roots: Arc<RootCertStore>,
) -> PyResult<ClientConfig> {
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|e| bad(e.to_string()))?
            .with_root_certificates(roots);
    match identity {
        None => Ok(builder.with_no_client_auth()),
        Some((chain, key)) => builder
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(|e| bad(format!("certificate and key cannot be used: {e}"))),
    }
}

impl TlsConfig {
    fn material(&self) -> Arc<Material> {
        lock(&self.place).clone()
    }

    /// For a listener that offers `protocols` by ALPN.
    pub fn server(&self, protocols: &[&[u8]]) -> PyResult<ServerTls> {
        if self.material().server.is_none() {
            return Err(bad("a TLS listener needs cert_file and key_file".into()));
        }
        Ok(Arc::new(ListenerTls {
            place: self.place.clone(),
            protocols: protocols.iter().map(|p| p.to_vec()).collect(),
            or_plain: self.or_plain,
            made: Mutex::default(),
        }))
    }

    /// For an outgoing link.
    pub fn client(&self) -> PyResult<ClientTls> {
        if self.material().authorities.is_none() {
            return Err(bad(
                "a TLS link needs a ca_file to check the other side against".into(),
            ));
        }
        Ok(ClientTls {
            place: self.place.clone(),
            server_name: self.server_name.clone(),
            or_plain: self.or_plain,
        })
    }
}
