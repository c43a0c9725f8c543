//! Compares the source address of a connecting peer with the subject alternative names of its certificate.
//!
//! The rules are etcd's. The address must be listed, or a listed name must resolve to it, or it must resolve to a listed
//! name or to a subdomain of a listed wildcard. A certificate without names and addresses is valid from anywhere.

use openssl::x509::X509Ref;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// Maximum number of threads that wait for the resolver. Further peers are rejected, and reconnect.
const MAX_LOOKUP_THREADS: usize = 32;
static LOOKUP_THREADS: AtomicUsize = AtomicUsize::new(0);

const MISMATCH: &str = "tls: the source address matches no name or address in the certificate";
const BUSY: &str = "tls: too many DNS lookups of source addresses are pending";

/// The result of a check. The error is the log text.
pub type Verdict = Result<(), &'static str>;

/// The result of a check that was not enforced: the peer's hello, its address, and whether it has passed.
pub type Trial = (Vec<u8>, IpAddr, bool);
/// Maximum number of trials that wait for Python. Further results are dropped.
pub const MAX_TRIALS: usize = 64;

/// Checks `source`, and calls `done` once with the result. A check that requires DNS runs on another thread.
pub fn check(
    certificate: &X509Ref,
    source: IpAddr,
    done: impl FnOnce(Verdict) + Clone + Send + 'static,
) {
    let source = source.to_canonical(); // a dual-stack listener reports IPv4 addresses in IPv6 form
    let listed = certificate.subject_alt_names();
    let listed = || listed.iter().flatten();
    let addresses: Vec<_> = listed()
        .filter_map(|one| one.ipaddress().map(parse_address))
        .collect();
    let names: Vec<_> = listed()
        .filter_map(|one| one.dnsname().map(str::to_ascii_lowercase))
        .collect();
    if addresses.contains(&Some(source)) || (addresses.is_empty() && names.is_empty()) {
        return done(Ok(()));
    }
    if names.is_empty() {
        return done(Err(MISMATCH));
    }
    let report = done.clone();
    let look_up = move || {
        // The reverse lookup is last, because it can take until the resolver's timeout where no reverse zone exists.
        let is_match = names.iter().any(|name| resolves_to(name, source))
            || name_of(source).is_some_and(|host| names.iter().any(|name| covers(name, &host)));
        LOOKUP_THREADS.fetch_sub(1, SeqCst);
        report(is_match.then_some(()).ok_or(MISMATCH));
    };
    let thread = std::thread::Builder::new().name("engine-resolve".into());
    if LOOKUP_THREADS.fetch_add(1, SeqCst) >= MAX_LOOKUP_THREADS || thread.spawn(look_up).is_err() {
        LOOKUP_THREADS.fetch_sub(1, SeqCst);
        done(Err(BUSY));
    }
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some(address.ok()?.to_canonical())
}

fn covers(name: &str, host: &str) -> bool {
    name == host || (name.starts_with("*.") && host.ends_with(&name[1..]))
}

fn resolves_to(name: &str, address: IpAddr) -> bool {
    let found = || (name, 0).to_socket_addrs().into_iter().flatten();
    !name.starts_with('*') && found().any(|one| one.ip().to_canonical() == address)
}

/// Returns the result of a reverse lookup, in lower case. getnameinfo(3) returns one PTR record, whereas etcd tries all.
fn name_of(address: IpAddr) -> Option<String> {
    let name = dns_lookup::lookup_addr(&address).ok()?;
    Some(name.trim_end_matches('.').to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_only_subdomains() {
        assert!(covers("*.svc", "a.svc") && covers("*.svc", "a.b.svc") && covers("a.svc", "a.svc"));
        assert!(!covers("*.svc", "svc") && !covers("*.svc", "asvc") && !covers("*", "a"));
        assert!(!covers("a.svc", "ba.svc"));
    }
}
