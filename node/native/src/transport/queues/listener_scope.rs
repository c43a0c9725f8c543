//! The kinds of requests that a client listener serves.

use std::sync::Arc;

#[derive(Clone)]
pub enum Scope {
    /// gRPC, the JSON gateway and plain HTTP.
    All,
    Grpc,
    /// The JSON gateway and plain HTTP.
    Http,
    /// Plain HTTP/1.1, for probes and metrics. If `public_paths` is set, every path that is neither listed nor below a
    /// listed one requires a client certificate.
    Monitoring {
        public_paths: Option<Arc<[String]>>,
    },
}

impl Scope {
    pub fn is_monitoring(&self) -> bool {
        matches!(self, Scope::Monitoring { .. })
    }

    pub fn serves_grpc(&self) -> bool {
        matches!(self, Scope::All | Scope::Grpc)
    }

    pub fn serves_gateway(&self) -> bool {
        matches!(self, Scope::All | Scope::Http)
    }

    /// Returns the HTTP status and text with which to reject a plain HTTP request, or `None` if it is allowed.
    pub fn refusal(&self, target: &str, is_authenticated: bool) -> Option<(u16, &'static str)> {
        match self {
            Scope::Grpc => Some((404, "this address serves only gRPC\n")),
            Scope::Monitoring {
                public_paths: Some(paths),
            } if !is_authenticated && !paths.iter().any(|path| is_within(target, path)) => {
                Some((403, "this path requires a client certificate\n"))
            }
            _ => None,
        }
    }
}

fn is_within(target: &str, path: &str) -> bool {
    let rest = target.strip_prefix(path);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?']))
}
