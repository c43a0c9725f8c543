//! Lists the ways in which the certificates that the other side has sent can be chained by name.
//!
//! OpenSSL follows the first issuer that it finds and never backtracks. During a CA rotation, a client may send several
//! cross-signed certificates of its issuer, of which only one leads to a trusted CA. Nothing is verified here.

use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::{X509, X509Ref};
use std::cmp::Ordering;

/// These limits bound the work that an unauthenticated client can cause.
const MAX_INTERMEDIATES: usize = 8;
const MAX_PATHS: usize = 8;

pub fn names_issuer(certificate: &X509Ref, issuer: &X509Ref) -> bool {
    let order = issuer.subject_name().try_cmp(certificate.issuer_name());
    matches!(order, Ok(Ordering::Equal))
}

/// Returns the candidate certificate paths. Each starts with `leaf` and cannot be extended with another certificate of
/// `sent`.
pub fn candidates<'a>(
    leaf: &'a X509Ref,
    sent: impl Iterator<Item = &'a X509Ref>,
) -> Result<Vec<Stack<X509>>, ErrorStack> {
    let sent: Vec<_> = (sent.filter(|one| *one != leaf))
        .take(MAX_INTERMEDIATES)
        .collect();
    let (mut open, mut complete) = (vec![vec![leaf]], Vec::new());
    while let Some(path) = open.pop().filter(|_| complete.len() < MAX_PATHS) {
        let (last, before) = (path[path.len() - 1], open.len());
        for &next in &sent {
            if names_issuer(last, next) && !path.contains(&next) {
                open.push([&path[..], &[next]].concat());
            }
        }
        if open.len() == before {
            let mut stack = Stack::new()?;
            for certificate in path {
                stack.push(certificate.to_owned())?;
            }
            complete.push(stack);
        }
    }
    Ok(complete)
}
