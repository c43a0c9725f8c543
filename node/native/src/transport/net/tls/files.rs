//! Reads certificates, keys and revocation lists. Every error names the file.

use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private};
use openssl::sha::Sha256;
use openssl::x509::{X509, X509Crl, X509Ref};

const MIN_RSA_BITS: u32 = 2048;
const CURVES: [Nid; 3] = [Nid::X9_62_PRIME256V1, Nid::SECP384R1, Nid::SECP521R1];
const CRL_HEADER: &str = "-----BEGIN X509 CRL-----";

/// The first and the last second in which a certificate is valid, as Unix time.
pub type Validity = (i64, i64);

/// A certificate with its intermediates and its private key.
pub struct Identity {
    pub certificate: X509,
    pub intermediates: Vec<X509>,
    pub key: PKey<Private>,
}

/// Reads the files of one configuration, and keeps a digest of their contents to detect a renewal.
#[derive(Default)]
pub struct Files {
    contents: Sha256,
}

impl Files {
    pub fn digest(self) -> [u8; 32] {
        self.contents.finish()
    }

    fn read(&mut self, path: &str, what: &str) -> Result<Vec<u8>, String> {
        let bytes = std::fs::read(path).map_err(|e| format!("cannot read {what} {path}: {e}"))?;
        self.contents.update(&bytes.len().to_le_bytes());
        self.contents.update(&bytes);
        Ok(bytes)
    }

    /// Reads the PEM certificates in `path`. Returns an error if there are none.
    pub fn certificates(&mut self, path: &str) -> Result<Vec<X509>, String> {
        // OpenSSL would skip a certificate after a byte order mark in the middle of a bundle.
        let bytes = self.read(path, "certificates from")?;
        let pem = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
        let certificates = X509::stack_from_pem(pem.as_bytes())
            .map_err(|_| format!("cannot read certificates from {path}: malformed PEM data"))?;
        if certificates.is_empty() {
            return Err(format!("{path} holds no PEM certificate"));
        }
        Ok(certificates)
    }

    pub fn identity(&mut self, cert_file: &str, key_file: &str) -> Result<Identity, String> {
        let mut intermediates = self.certificates(cert_file)?;
        let certificate = intermediates.remove(0);
        // Without an explicit passphrase, OpenSSL would prompt on the terminal for an encrypted key.
        let pem = self.read(key_file, "the private key in")?;
        let key = PKey::private_key_from_pem_passphrase(&pem, b"").map_err(|_| {
            format!("cannot read the private key in {key_file}: expected an unencrypted PEM key")
        })?;
        if !is_supported(&key) {
            return Err(format!(
                "the private key in {key_file} is too weak or of an unsupported type: \
                 use RSA with at least {MIN_RSA_BITS} bits, P-256, P-384, P-521 or Ed25519"
            ));
        }
        let matches = certificate.public_key().is_ok_and(|k| k.public_eq(&key));
        if !matches {
            return Err(format!(
                "certificate and key cannot be used: {key_file} is not the key of {cert_file}"
            ));
        }
        Ok(Identity {
            certificate,
            intermediates,
            key,
        })
    }

    /// Reads one DER list, or any number of PEM lists.
    pub fn revocation_lists(&mut self, path: &str) -> Result<Vec<X509Crl>, String> {
        let bytes = self.read(path, "the revocation list")?;
        let text = String::from_utf8_lossy(&bytes);
        let blocks = text.match_indices(CRL_HEADER);
        let mut lists: Vec<_> = blocks
            .map(|(at, _)| X509Crl::from_pem(text[at..].as_bytes()))
            .collect();
        if lists.is_empty() {
            lists.push(X509Crl::from_der(&bytes));
        }
        lists.into_iter().collect::<Result<_, _>>().map_err(|_| {
            format!("cannot read the revocation list {path}: expected a CRL in PEM or DER format")
        })
    }
}

fn is_supported(key: &PKey<Private>) -> bool {
    match key.id() {
        Id::RSA => key.bits() >= MIN_RSA_BITS,
        Id::EC => {
            let curve = key.ec_key().ok().and_then(|key| key.group().curve_name());
            curve.is_some_and(|curve| CURVES.contains(&curve))
        }
        id => id == Id::ED25519,
    }
}

pub fn validity(certificate: &X509Ref) -> Option<Validity> {
    let since = unix_time(certificate.not_before())?;
    Some((since, unix_time(certificate.not_after())?))
}

fn unix_time(time: &Asn1TimeRef) -> Option<i64> {
    let passed = Asn1Time::from_unix(0).ok()?.diff(time).ok()?;
    Some(i64::from(passed.days) * 86_400 + i64::from(passed.secs))
}
