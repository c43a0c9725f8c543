//! Finds when the CAs that a member's own certificate needs expire. A CA may sign certificates that outlive it.

use super::files::{Identity, validity};
use super::paths::names_issuer;
use openssl::x509::X509;

/// Maximum number of CAs in one path. CAs that sign each other would otherwise form an endless one.
const MAX_DEPTH: usize = 8;

/// Returns the Unix time until which `identity` has a path of unexpired CAs, among its intermediates and `trusted`.
/// Returns `None` if its issuer is not among them.
pub fn of_issuers(identity: &Identity, trusted: &[X509]) -> Option<i64> {
    let known: Vec<_> = identity.intermediates.iter().chain(trusted).collect();
    best_path(&mut vec![&identity.certificate], &known)
}

/// Extends `path` in every possible way, and returns the first expiry in the extension that lasts longest.
fn best_path<'a>(path: &mut Vec<&'a X509>, known: &[&'a X509]) -> Option<i64> {
    let last = *path.last()?;
    if path.len() > MAX_DEPTH || is_signed_by(last, last) {
        return None;
    }
    let mut best = None;
    for &issuer in known {
        if path.contains(&issuer) || !is_signed_by(last, issuer) {
            continue;
        }
        path.push(issuer);
        let own = validity(issuer).map(|(_, until)| until);
        best = best.max(own.into_iter().chain(best_path(path, known)).min());
        path.pop();
    }
    best
}

fn is_signed_by(certificate: &X509, issuer: &X509) -> bool {
    names_issuer(certificate, issuer)
        && (issuer.public_key()).is_ok_and(|key| certificate.verify(&key).unwrap_or(false))
}
