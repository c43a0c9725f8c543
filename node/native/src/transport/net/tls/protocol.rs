//! Protocol versions and algorithms. All of them are set explicitly, so that the host's `openssl.cnf` changes nothing.

use super::files::Identity;
use openssl::error::ErrorStack;
use openssl::ssl::{
    SslContextBuilder, SslMethod, SslMode, SslOptions, SslSessionCacheMode, SslVersion, cipher_name,
};

const TLS12_SUITES: &str = "ECDHE+AESGCM:ECDHE+CHACHA20";
/// AES-128 comes first, as in Go, because it is the fastest.
const TLS13_SUITES: &str =
    "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256";
/// The library's default key exchanges, including the post-quantum ones. Finite-field groups are excluded, as in Go,
/// because they let an unauthenticated client occupy the I/O thread with expensive handshakes.
const GROUPS: &str = "DEFAULT:-?ffdhe2048:-?ffdhe3072:-?ffdhe4096:-?ffdhe6144:-?ffdhe8192";
/// The same selection for versions that have no syntax for their defaults.
const GROUPS_BEFORE_3_5: &str = "X25519:P-256:X448:P-384:P-521";
const OPENSSL_3_5: i64 = 0x3050_0000;
const SIGNATURES: &str = "ecdsa_secp256r1_sha256:ecdsa_secp384r1_sha384:ecdsa_secp521r1_sha512:\
    ed25519:rsa_pss_rsae_sha256:rsa_pss_rsae_sha384:rsa_pss_rsae_sha512:\
    rsa_pkcs1_sha256:rsa_pkcs1_sha384:rsa_pkcs1_sha512";

pub struct Protocol {
    min_version: SslVersion,
    max_version: SslVersion,
    /// An OpenSSL cipher list. The suites of TLS 1.3 are not configurable.
    tls12_suites: String,
}

impl Protocol {
    /// Validates the TLS versions and cipher suites. `suites` holds IANA names. Suites that are unavailable or insecure
    /// are skipped, which only narrows the selection.
    pub fn new(min_version: &str, max_version: &str, suites: &[String]) -> Result<Self, String> {
        let mut protocol = Protocol {
            min_version: parse_version(min_version, SslVersion::TLS1_2)?,
            max_version: parse_version(max_version, SslVersion::TLS1_3)?,
            tls12_suites: TLS12_SUITES.into(),
        };
        let only_tls12 = protocol.max_version == SslVersion::TLS1_2;
        if only_tls12 && protocol.min_version == SslVersion::TLS1_3 {
            return Err("the minimum TLS version is higher than the maximum".into());
        }
        let usable: Vec<_> = suites.iter().filter_map(|s| tls12_suite(s)).collect();
        if !usable.is_empty() {
            protocol.tls12_suites = usable.join(":");
        } else if !suites.is_empty() {
            if only_tls12 {
                return Err(format!(
                    "none of the cipher suites {} is available for TLS 1.2: add an AES or ChaCha20 suite",
                    suites.join(",")
                ));
            }
            protocol.min_version = SslVersion::TLS1_3;
        }
        Ok(protocol)
    }

    /// Builds a context without a trust store. Each session verifies the other side with [`super::trust::Trust`]
    /// instead.
    pub fn context(&self, identity: Option<&Identity>) -> Result<SslContextBuilder, ErrorStack> {
        let mut context = SslContextBuilder::new(SslMethod::tls())?;
        // The lists below and `Trust` set the minimum strength. A higher level would also refuse to load this member's
        // own certificate if it is signed with SHA-1, which is for the clients to judge.
        context.set_security_level(0);
        context.set_min_proto_version(Some(self.min_version))?;
        context.set_max_proto_version(Some(self.max_version))?;
        context.set_cipher_list(&self.tls12_suites)?;
        context.set_ciphersuites(TLS13_SUITES)?;
        context.set_groups_list(match openssl::version::number() {
            OPENSSL_3_5.. => GROUPS,
            _ => GROUPS_BEFORE_3_5,
        })?;
        context.set_sigalgs_list(SIGNATURES)?;
        // A resumed session would skip verification, and so outlive the expiry or revocation of its certificate.
        context.set_session_cache_mode(SslSessionCacheMode::OFF);
        context.set_num_tickets(0)?;
        context.set_options(
            SslOptions::NO_TICKET | SslOptions::NO_RENEGOTIATION | SslOptions::NO_COMPRESSION,
        );
        context.set_mode(SslMode::RELEASE_BUFFERS | SslMode::NO_AUTO_CHAIN);
        if let Some(identity) = identity {
            context.set_certificate(&identity.certificate)?;
            for intermediate in &identity.intermediates {
                context.add_extra_chain_cert(intermediate.clone())?;
            }
            context.set_private_key(&identity.key)?;
        }
        Ok(context)
    }
}

fn parse_version(name: &str, default: SslVersion) -> Result<SslVersion, String> {
    match name {
        "" => Ok(default),
        "TLS1.2" => Ok(SslVersion::TLS1_2),
        "TLS1.3" => Ok(SslVersion::TLS1_3),
        _ => Err(format!(
            "{name:?} is not a supported TLS version: use TLS1.2 or TLS1.3"
        )),
    }
}

/// Returns OpenSSL's name for a TLS 1.2 suite. Returns `None` unless the suite is available, authenticates the server,
/// and encrypts with AES or ChaCha20.
fn tls12_suite(name: &str) -> Option<&'static str> {
    let (exchange, cipher) = name.split_once("_WITH_")?;
    let is_usable = matches!(exchange, "TLS_RSA" | "TLS_ECDHE_RSA" | "TLS_ECDHE_ECDSA")
        && (cipher.starts_with("AES_") || cipher.starts_with("CHACHA20_"))
        && !cipher.contains('\0');
    // Go also accepts the ChaCha20 suites without the name of the hash.
    let hash = match cipher {
        "CHACHA20_POLY1305" => "_SHA256",
        _ => "",
    };
    let found = is_usable.then(|| cipher_name(&format!("{name}{hash}")))?;
    (found != "(NONE)").then_some(found)
}
