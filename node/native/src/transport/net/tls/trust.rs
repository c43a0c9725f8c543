//! Decides which certificates of the other side are accepted.
//!
//! OpenSSL verifies signatures, validity, key strength, constraints and host names. This module selects the inputs, so that
//! the result matches that of Go's `crypto/x509`, for which most existing certificates were issued:
//!
//! * Every certificate in the CA file is a trust anchor, whether or not it is self-signed.
//! * Each matching anchor is tried separately. Given two CAs of the same name, as during a rotation, OpenSSL would only try
//!   the first one for a certificate without key identifiers.
//! * Only the extended key usage restricts a certificate's role. OpenSSL also considers the key usage and Netscape's
//!   certificate type, and does not honour `anyExtendedKeyUsage`.
//! * A wildcard covers any first label. OpenSSL expands none directly below a top-level domain, such as `*.etcd`, and none
//!   in a name with an underscore. It does match the wildcard literally, so that form is tried too.

use super::paths::names_issuer;
use openssl::asn1::Asn1Time;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::stack::StackRef;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags, X509VerifyParam};
use openssl::x509::{
    CrlStatus, X509, X509Crl, X509PurposeId, X509Ref, X509StoreContext, X509VerifyResult,
};
use std::net::IpAddr;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc5280::{
    ANY_EXTENDED_KEY_USAGE, ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH,
};
use x509_cert::ext::pkix::ExtendedKeyUsage;

/// OpenSSL's level for 112 bits of security: RSA keys of at least 2048 bits, and no SHA-1 or MD5 signatures.
const AUTH_LEVEL: i32 = 2;
/// A common name in a log line is cut to this length.
const MAX_LOGGED_NAME_CHARS: usize = 64;

/// OpenSSL's `X509_V_ERR_*` codes, which its Rust binding does not export.
mod code {
    pub const NO_ISSUER: i32 = 2;
    pub const BAD_SIGNATURE: i32 = 7;
    pub const NOT_YET_VALID: i32 = 9;
    pub const EXPIRED: i32 = 10;
    pub const SELF_SIGNED_LEAF: i32 = 18;
    pub const UNVERIFIABLE_LEAF: i32 = 21;
    pub const INVALID_PURPOSE: i32 = 26;
    pub const HOSTNAME_MISMATCH: i32 = 62;
}

/// A DNS name or an IP address that a certificate must list as a subject alternative name.
#[derive(Clone, Debug)]
pub enum Host {
    Name(String),
    Address(IpAddr),
}

impl Host {
    pub fn parse(text: &str) -> Option<Host> {
        let bare = text.trim_start_matches('[').trim_end_matches(']');
        if let Ok(address) = bare.parse() {
            return Some(Host::Address(address));
        }
        // No empty label: OpenSSL would match a name with a leading dot against all of its subdomains.
        let name = text.strip_suffix('.').unwrap_or(text);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_*".contains(&byte);
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
        let is_name = name.split('.').all(is_label);
        is_name.then(|| Host::Name(name.to_owned()))
    }

    /// Returns the wildcard that covers this name, for example `*.etcd` for `a.etcd`.
    fn wildcard(&self) -> Option<Host> {
        let Host::Name(name) = self else {
            return None;
        };
        Some(Host::Name(format!("*.{}", name.split_once('.')?.1)))
    }
}

#[derive(Clone, Copy)]
enum Role {
    Client,
    Server,
}

/// Why a certificate is refused.
#[derive(Clone)]
pub struct Refusal {
    /// Selects the TLS alert that the other side receives.
    pub result: X509VerifyResult,
    /// The log text. It does not vary between attempts, so that repeated failures are merged.
    pub reason: String,
}

impl Refusal {
    pub fn new(reason: &str) -> Self {
        Refusal {
            result: X509VerifyResult::APPLICATION_VERIFICATION,
            reason: format!("tls: failed to verify certificate: {reason}"),
        }
    }

    /// Returns whether another path through the intermediates might be accepted.
    pub fn depends_on_path(&self, chain: &Chain) -> bool {
        let (Ok(leaf), Ok(now)) = (leaf(chain), Asn1Time::days_from_now(0)) else {
            return false;
        };
        let is_leaf_current = leaf.not_before() <= now && leaf.not_after() >= now;
        let is_outdated = matches!(self.result.as_raw(), code::NOT_YET_VALID | code::EXPIRED);
        chain.len() > 1 && is_leaf_current && (is_outdated || is_unknown_issuer(self.result))
    }

    /// Converts an OpenSSL result to a refusal. Uses Go's wording for the common causes, because operators search their
    /// logs for it.
    fn from_result(result: X509VerifyResult) -> Self {
        let cause = match result.as_raw() {
            code::NOT_YET_VALID | code::EXPIRED => "certificate has expired or is not yet valid",
            code::INVALID_PURPOSE => "certificate specifies an incompatible key usage",
            _ if is_unknown_issuer(result) => "certificate signed by unknown authority",
            _ => result.error_string(),
        };
        Refusal {
            result,
            ..Refusal::new(&format!("x509: {cause}"))
        }
    }
}

impl From<ErrorStack> for Refusal {
    fn from(errors: ErrorStack) -> Self {
        let cause = errors.errors().first().and_then(|error| error.reason());
        Refusal::new(cause.unwrap_or("internal error"))
    }
}

fn is_unknown_issuer(result: X509VerifyResult) -> bool {
    matches!(
        result.as_raw(),
        code::NO_ISSUER | code::BAD_SIGNATURE | code::SELF_SIGNED_LEAF..=code::UNVERIFIABLE_LEAF
    )
}

/// The certificates that the other side has sent, its own first.
type Chain = StackRef<X509>;

/// The requirements for the other side's certificate.
pub struct Trust {
    pub authorities: Vec<X509>,
    pub revocation_lists: Vec<X509Crl>,
    /// If not empty, the common name must be one of these.
    pub allowed_common_names: Vec<String>,
    /// If not empty, the certificate must be valid for one of these.
    pub allowed_hosts: Vec<Host>,
    /// Clients must also be valid as servers. One CA often signs for both members and their users, and a user must not be
    /// able to connect as a member.
    pub servers_only: bool,
}

impl Trust {
    pub fn verify_client(&self, chain: &Chain) -> Result<(), Refusal> {
        self.verify_role(chain, Role::Client, None)?;
        if self.servers_only {
            self.verify_role(chain, Role::Server, None)?;
        }
        self.check_lists(chain)
    }

    pub fn verify_server(&self, chain: &Chain, host: &Host) -> Result<(), Refusal> {
        self.verify_role(chain, Role::Server, Some(host))?;
        self.check_lists(chain)
    }

    fn verify_role(&self, chain: &Chain, role: Role, host: Option<&Host>) -> Result<(), Refusal> {
        let purpose = match role {
            Role::Client => X509PurposeId::SSL_CLIENT,
            Role::Server => X509PurposeId::SSL_SERVER,
        };
        match self.verify(chain, Some(purpose), host) {
            Err(refusal) if refusal.result.as_raw() == code::INVALID_PURPOSE => {
                let path = self.verify(chain, None, host)?;
                let is_allowed = path.iter().all(|one| extended_usage_allows(one, role));
                is_allowed.then_some(()).ok_or(refusal)
            }
            verified => verified.map(drop),
        }
    }

    /// Returns the verified path to the first trust anchor that has one.
    fn verify(
        &self,
        chain: &Chain,
        purpose: Option<X509PurposeId>,
        host: Option<&Host>,
    ) -> Result<Vec<X509>, Refusal> {
        let mut failure = None;
        for anchor in self.authorities.iter().filter(|a| may_anchor(a, chain)) {
            let mut outcome = verify_against(Some(anchor), chain, purpose, host)?;
            if matches!(outcome, Err(result) if result.as_raw() == code::HOSTNAME_MISMATCH)
                && let Some(wildcard) = host.and_then(Host::wildcard)
            {
                outcome = verify_against(Some(anchor), chain, purpose, Some(&wildcard))
                    .unwrap_or(outcome);
            }
            match outcome {
                Ok(path) => return Ok(path),
                // A failure with the real issuer is more informative than one with another CA of the same name.
                Err(result) if failure.is_none_or(is_unknown_issuer) => failure = Some(result),
                Err(_) => {}
            }
        }
        let failure = match failure {
            Some(result) => Some(result),
            None => verify_against(None, chain, purpose, host)?.err(),
        };
        Err(Refusal::from_result(
            failure.unwrap_or(X509VerifyResult::APPLICATION_VERIFICATION),
        ))
    }

    /// Applies the revocation lists and the allowed names to a verified chain.
    fn check_lists(&self, chain: &Chain) -> Result<(), Refusal> {
        let name = common_name(leaf(chain)?).unwrap_or_default();
        let refuse = |problem: &str| {
            let name: String = name.chars().take(MAX_LOGGED_NAME_CHARS).collect();
            Err(Refusal::new(&format!("certificate of {name:?} {problem}")))
        };
        if chain.iter().any(|one| self.is_revoked(one)) {
            return refuse("is revoked");
        }
        if !self.allowed_common_names.is_empty() && !self.allowed_common_names.contains(&name) {
            return refuse("has no allowed common name");
        }
        let is_valid_for = |host| self.verify(chain, None, Some(host)).is_ok();
        if !self.allowed_hosts.is_empty() && !self.allowed_hosts.iter().any(is_valid_for) {
            return refuse("is not valid for any allowed hostname");
        }
        Ok(())
    }

    /// Returns whether any revocation list contains the certificate's serial number.
    ///
    /// The lists are trusted as local configuration. Their signatures and dates are ignored, so an outdated list still
    /// revokes.
    fn is_revoked(&self, certificate: &X509Ref) -> bool {
        let serial = certificate.serial_number();
        let lists = |list: &X509Crl| !matches!(list.get_by_serial(serial), CrlStatus::NotRevoked);
        self.revocation_lists.iter().any(lists)
    }
}

fn leaf(chain: &Chain) -> Result<&X509Ref, Refusal> {
    chain.get(0).ok_or_else(|| Refusal::new("no certificate"))
}

/// Returns whether `anchor` is in `chain` or is named as an issuer in it, so that verification is worth trying.
fn may_anchor(anchor: &X509Ref, chain: &Chain) -> bool {
    (chain.iter()).any(|one| names_issuer(one, anchor) || anchor == one)
}

/// Runs OpenSSL's verification. Without an anchor it always fails, with the result that selects the right alert.
fn verify_against(
    anchor: Option<&X509>,
    chain: &Chain,
    purpose: Option<X509PurposeId>,
    host: Option<&Host>,
) -> Result<Result<Vec<X509>, X509VerifyResult>, Refusal> {
    let mut parameters = X509VerifyParam::new()?;
    parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    parameters.set_auth_level(AUTH_LEVEL);
    parameters
        .set_hostflags(X509CheckFlags::NO_PARTIAL_WILDCARDS | X509CheckFlags::NEVER_CHECK_SUBJECT);
    if let Some(purpose) = purpose {
        parameters.set_purpose(purpose)?;
    }
    match host {
        Some(Host::Name(name)) => parameters.set_host(name)?,
        Some(Host::Address(address)) => parameters.set_ip(*address)?,
        None => {}
    }
    let mut store = X509StoreBuilder::new()?;
    store.set_param(&parameters)?;
    if let Some(anchor) = anchor {
        store.add_cert(anchor.clone())?;
    }
    let outcome = X509StoreContext::new()?.init(&store.build(), leaf(chain)?, chain, |context| {
        Ok(match (context.verify_cert()?, context.chain()) {
            (true, Some(path)) => Ok(path.iter().map(X509Ref::to_owned).collect()),
            _ => Err(context.error()),
        })
    });
    Ok(outcome?)
}

fn extended_usage_allows(certificate: &X509Ref, role: Role) -> bool {
    let wanted = match role {
        Role::Client => ID_KP_CLIENT_AUTH,
        Role::Server => ID_KP_SERVER_AUTH,
    };
    let der = certificate.to_der().unwrap_or_default();
    let parsed = CertificateInner::<Raw>::from_der(&der);
    match parsed.and_then(|parsed| parsed.tbs_certificate().get_extension::<ExtendedKeyUsage>()) {
        Ok(Some((_, ExtendedKeyUsage(usages)))) => {
            usages.contains(&wanted) || usages.contains(&ANY_EXTENDED_KEY_USAGE)
        }
        Ok(None) => true,
        Err(_) => false,
    }
}

/// Returns the subject's common name. If there are several, the last one is used, as in Go.
pub fn common_name(certificate: &X509Ref) -> Option<String> {
    let names = certificate.subject_name().entries_by_nid(Nid::COMMONNAME);
    let name = names.last()?.data().to_string().ok()?;
    (!name.is_empty()).then_some(name)
}
