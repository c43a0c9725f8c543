//! Checks that an HTTP/2 request is well formed (RFC 9113, sections 8.1 to 8.3).
//!
//! These checks replace those of nghttp2, which can only be disabled as a whole. They differ in one rule: the authority
//! may be absent, or any field value. The engine never uses it, and gRPC clients send socket paths and endpoint lists
//! in it, for example `#initially=[127.0.0.1:2379]`.

use crate::transport::protocol::http1::is_token;

/// The reason why a request is malformed. It quotes nothing from the request, which may hold credentials.
pub type Malformed = &'static str;

// Bits of the fields that may appear only once.
const METHOD: u8 = 1;
const SCHEME: u8 = 2;
const PATH: u8 = 4;
const AUTHORITY: u8 = 8;
const HOST: u8 = 16;
const CONTENT_LENGTH: u8 = 32;
const REQUIRED: u8 = METHOD | SCHEME | PATH;
const WRONG_LENGTH: Malformed = "the length of the body differs from content-length";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Part {
    #[default]
    PseudoHeaders,
    Headers,
    Trailers,
}

/// The state of the checks of one request.
#[derive(Default)]
pub struct RequestCheck {
    part: Part,
    seen: u8,
    is_options: bool,
    is_asterisk: bool,
    /// The remainder of the length that `content-length` has announced.
    body_bytes_left: Option<u64>,
    /// The first error in a field. It is reported at the end of the header block.
    error: Option<Malformed>,
}

impl RequestCheck {
    /// Checks one field, and returns whether to use it. Trailers are ignored, and so are ordinary headers with invalid
    /// characters.
    pub fn field(&mut self, name: &[u8], value: &[u8]) -> bool {
        let checked = match name.first() {
            Some(b':') => self.pseudo_header(name, value).map(|()| true),
            _ => self.header(name, value),
        };
        self.error = self.error.or(checked.err());
        checked == Ok(true) && self.part != Part::Trailers
    }

    fn pseudo_header(&mut self, name: &[u8], value: &[u8]) -> Result<(), Malformed> {
        require(
            self.part == Part::PseudoHeaders,
            "a pseudo-header follows other headers",
        )?;
        match name {
            b":method" => {
                self.once(METHOD)?;
                self.is_options = value == b"OPTIONS";
                require(value == b"POST" || is_token(value), "invalid :method")
            }
            b":scheme" => {
                self.once(SCHEME)?;
                let is_allowed = |b: &u8| b.is_ascii_alphanumeric() || b"+-.".contains(b);
                let has_letter = value.first().is_some_and(u8::is_ascii_alphabetic);
                require(
                    value == b"http" || (has_letter && value.iter().all(is_allowed)),
                    "invalid :scheme",
                )
            }
            b":path" => {
                self.once(PATH)?;
                self.is_asterisk = value == b"*";
                let is_visible = all_bytes(value, |b| b > b' ' && b != 0x7f);
                require(
                    self.is_asterisk || (value.starts_with(b"/") && is_visible),
                    "invalid :path",
                )
            }
            b":authority" => {
                self.once(AUTHORITY)?;
                require(is_value(value), "a control character in :authority")
            }
            _ => Err("an unknown pseudo-header"),
        }
    }

    fn header(&mut self, name: &[u8], value: &[u8]) -> Result<bool, Malformed> {
        if self.part == Part::PseudoHeaders {
            self.part = Part::Headers;
        }
        // Every gRPC call has these two headers. Comparing them is much cheaper than checking each byte.
        if (name == b"content-type" && value == b"application/grpc")
            || (name == b"te" && value == b"trailers")
        {
            return Ok(true);
        }
        require(
            !name.iter().any(u8::is_ascii_uppercase),
            "an upper-case header name",
        )?;
        if !is_token(name) || !is_value(value) || value.trim_ascii().len() != value.len() {
            return Ok(false);
        }
        match name {
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding"
            | b"upgrade" => return Err("a connection-specific header"),
            b"te" => require(
                value.eq_ignore_ascii_case(b"trailers"),
                "te has a value other than trailers",
            )?,
            b"host" => self.once(HOST)?,
            b"content-length" => {
                self.once(CONTENT_LENGTH)?;
                let digits = std::str::from_utf8(value)
                    .ok()
                    .filter(|text| !text.starts_with('+'));
                self.body_bytes_left = digits.and_then(|text| text.parse().ok());
                require(self.body_bytes_left.is_some(), "invalid content-length")?;
            }
            _ => {}
        }
        Ok(true)
    }

    fn once(&mut self, field: u8) -> Result<(), Malformed> {
        let is_first = self.seen & field == 0;
        self.seen |= field;
        require(is_first, "a repeated pseudo-header, host or content-length")
    }

    /// Checks a complete block of headers or trailers.
    pub fn block_complete(&mut self, end_stream: bool) -> Result<(), Malformed> {
        let is_trailers = std::mem::replace(&mut self.part, Part::Trailers) == Part::Trailers;
        self.error.map_or(Ok(()), Err)?;
        require(
            self.seen & REQUIRED == REQUIRED,
            ":method, :scheme or :path is missing",
        )?;
        require(self.is_options || !self.is_asterisk, "invalid :path")?;
        require(
            end_stream || !is_trailers,
            "trailers do not end the request",
        )
    }

    /// Counts `bytes` bytes of the body.
    pub fn data(&mut self, bytes: usize) -> Result<(), Malformed> {
        if let Some(left) = &mut self.body_bytes_left {
            *left = left.checked_sub(bytes as u64).ok_or(WRONG_LENGTH)?;
        }
        Ok(())
    }

    /// Checks that the body is complete.
    pub fn end(&mut self) -> Result<(), Malformed> {
        require(self.body_bytes_left.unwrap_or(0) == 0, WRONG_LENGTH)
    }
}

fn require(condition: bool, otherwise: Malformed) -> Result<(), Malformed> {
    condition.then_some(()).ok_or(otherwise)
}

fn is_value(value: &[u8]) -> bool {
    all_bytes(value, |b| !b.is_ascii_control() || b == b'\t')
}

/// Like `Iterator::all`, but in blocks without branches, which compile to vector instructions.
fn all_bytes(bytes: &[u8], is_allowed: impl Fn(u8) -> bool) -> bool {
    const BLOCK_BYTES: usize = 8;
    let all = |block: &[u8]| block.iter().fold(true, |all, &b| all & is_allowed(b));
    let (blocks, _) = bytes.as_chunks::<BLOCK_BYTES>();
    match bytes.last_chunk::<BLOCK_BYTES>() {
        Some(last) => all(last) && blocks.iter().all(|block| all(block)),
        None => all(bytes),
    }
}
