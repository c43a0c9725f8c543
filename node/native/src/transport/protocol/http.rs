//! The requests and responses of plain HTTP, independent of the HTTP version.

use std::net::Ipv4Addr;
use std::time::Duration;

/// Captured request headers in the configured order. `None` if there are none.
pub type Metadata = Option<Box<[Option<Vec<u8>>]>>;

/// A plain HTTP request, received over any HTTP version.
#[derive(Default)]
pub struct HttpRequest {
    pub method: String,
    pub path: String,
    pub body: Vec<u8>,
    pub metadata: Metadata,
    /// The client's timeout, if it specified one.
    pub timeout: Option<Duration>,
    /// The client uses HTTP/1.1 or later, so the response may be chunked.
    pub takes_chunks: bool,
    pub site: Site,
}

/// The headers that show whether a browser has sent a request for a page of another origin. Pages cannot set them.
#[derive(Default)]
pub struct Site {
    fetch_site: Option<Vec<u8>>,
    origin: Option<Vec<u8>>,
    host: Option<Vec<u8>>,
}

impl Site {
    /// Records a header if it is one of these.
    pub fn header(&mut self, name: &[u8], value: &[u8]) {
        let field = match name {
            _ if name.eq_ignore_ascii_case(b"sec-fetch-site") => &mut self.fetch_site,
            _ if name.eq_ignore_ascii_case(b"origin") => &mut self.origin,
            _ if name.eq_ignore_ascii_case(b"host") => &mut self.host,
            _ => return,
        };
        *field = Some(value.to_vec());
    }

    /// Applies the rule of Go's `http.CrossOriginProtection`. Browsers send Sec-Fetch-Site only to https URLs and to
    /// localhost, but Origin with every POST. A page that DNS rebinding may have served counts as another origin.
    pub fn is_cross_origin(&self) -> bool {
        if self.origin.as_deref().is_some_and(allows_rebinding) {
            return true;
        }
        if let Some(site) = &self.fetch_site {
            return site != b"same-origin" && site != b"none";
        }
        self.origin.as_ref().is_some_and(|origin| {
            let host = (origin.strip_prefix(b"http://")).or(origin.strip_prefix(b"https://"));
            host.is_none() || host != self.host.as_deref()
        })
    }
}

/// Whether the owner of an origin's DNS name can point it at this server after a browser has loaded a page from it.
/// With https, the browser would reject this server's certificate.
fn allows_rebinding(origin: &[u8]) -> bool {
    let Some(authority) = origin.strip_prefix(b"http://") else {
        return false;
    };
    let authority = String::from_utf8_lossy(authority);
    let host = authority.split(':').next().unwrap_or_default();
    let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
    !(is_address || host == "localhost" || host.ends_with(".localhost"))
}

pub struct HttpReply {
    pub status: u16,
    pub content_type: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}
