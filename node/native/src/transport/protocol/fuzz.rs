//! Fuzz targets for the transport's parsers.
//!
//! Each target accepts arbitrary bytes, must not panic, and asserts the parser's invariants. `make fuzz` runs the
//! targets (see tests/faults/fuzz). The crate's tests replay their seeds.

use super::body_buffer::BodyBuffer;
use super::h2::{Body, Handler, Header, Session, SessionOps, Sink, Template};
use super::http::HttpRequest;
use super::json::print::{Printer, Shapes};
use super::json::read;
use super::json::samples;
use super::{grpc, gzip, http1, peer_frame};

const MAX_HEADER_BYTES: usize = 8 << 10;
const MAX_BODY_BYTES: usize = 4 << 10;
const MAX_FRAME_BYTES: usize = 16 << 10;
/// A double is printed without an exponent, so the smallest ones have 324 decimal places.
const MAX_DOUBLE_TEXT_BYTES: usize = "-0.".len() + 324;
const MAX_STREAMS: u32 = 100;
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const BODY: &[u8] = b"0123456789";

/// Fuzzes the HTTP/1.1 parser. A parsed request must have a bounded body. It must parse identically from only its own
/// bytes, and when split into two pieces.
pub fn http1(data: &[u8]) {
    let capture = vec![b"host".to_vec()];
    let limits = http1::Limits {
        max_header_bytes: MAX_HEADER_BYTES,
        max_body_bytes: MAX_BODY_BYTES,
        capture: &capture,
    };
    let parse = |pieces: &[&[u8]]| {
        let mut request = HttpRequest::default();
        let mut reading = http1::RequestParser::default();
        let mut parsed = http1::Parsed::Incomplete;
        for piece in pieces {
            parsed = reading.advance(piece, &limits, &mut request);
        }
        (parsed, request)
    };
    let (parsed, request) = parse(&[data]);
    if let http1::Parsed::Request { consumed, .. } = parsed {
        assert!(consumed <= data.len() && request.body.len() <= MAX_BODY_BYTES);
        let whole = &data[..consumed];
        let cut = consumed * usize::from(data[consumed / 2]) / 256;
        for pieces in [&[whole][..], &[&whole[..cut], whole]] {
            let (again, same) = parse(pieces);
            assert_eq!(again, parsed);
            assert_eq!(
                (same.path, same.body),
                (request.path.clone(), request.body.clone())
            );
        }
    }
    if data.len() > MAX_HEADER_BYTES + 2 * MAX_BODY_BYTES + (64 << 10) {
        assert_ne!(
            parsed,
            http1::Parsed::Incomplete,
            "it would wait for ever more"
        );
    }
}

/// Fuzzes gRPC message framing, decompression, timeout parsing and status message encoding.
pub fn grpc(data: &[u8]) {
    let mut rest = data;
    while let grpc::FirstMessage::Message(len) = grpc::first_message(rest, MAX_FRAME_BYTES) {
        assert!(len <= MAX_FRAME_BYTES);
        rest = &rest[grpc::PREFIX_BYTES + len..];
    }
    let plain = gzip::plain(Some(b"gzip"), data, MAX_FRAME_BYTES);
    assert!(plain.map_or(0, |message| message.len()) <= MAX_FRAME_BYTES);
    let _ = grpc::timeout(data);
    let text = grpc::percent_encode(&String::from_utf8_lossy(data));
    assert!(text.iter().all(|b| (0x20..=0x7e).contains(b)));
}

/// Fuzzes the JSON conversion. A message read from JSON must be unchanged after it is printed and read again. Any
/// output printed from arbitrary bytes must be valid JSON.
pub fn json(data: &[u8]) {
    let kind = samples::kind("sample.All");
    let shapes = Shapes::new(&samples::pool()).unwrap();
    let print = |message: &[u8]| {
        let (mut printer, mut text) = (Printer::new(data.len().is_multiple_of(2)), String::new());
        printer.begin(shapes.place("sample.All")?, message.len(), &mut text);
        let all = printer.print(&shapes, message, &mut text, usize::MAX);
        let doubles = text.matches(r#""half":"#).count();
        assert!(text.len() <= 32 * message.len() + 32 + doubles * MAX_DOUBLE_TEXT_BYTES);
        all.ok().map(|_| text)
    };
    for text in read::texts(data).flatten() {
        if let Ok(message) = read::message(&kind, text) {
            let printed = print(&message).expect("a message");
            assert_eq!(read::message(&kind, &printed), Ok(message));
        }
    }
    if let Some(text) = print(data) {
        serde_json::from_str::<serde::de::IgnoredAny>(&text).expect("JSON");
    }
}

/// Fuzzes the framing of peer links. Frames must respect the size limit, and a written frame must read back unchanged.
pub fn peer_frame(data: &[u8]) {
    let mut rest = data;
    while let peer_frame::Frame::Complete(payload) = peer_frame::read_frame(rest, MAX_FRAME_BYTES) {
        assert!(payload.len() <= MAX_FRAME_BYTES);
        rest = &rest[peer_frame::framed_bytes(payload.len())..];
    }
    let mut out = Vec::new();
    let half = data.len() / 2;
    peer_frame::write_frame(&mut out, &[&data[..half], &data[half..]]);
    assert_eq!(
        peer_frame::read_frame(&out, data.len()),
        peer_frame::Frame::Complete(data)
    );
}

#[derive(Default)]
struct Answering {
    open: usize,
    header_bytes: usize,
    left: Vec<usize>,
}

impl Handler for Answering {
    fn begin_stream(&mut self, _: &mut SessionOps, stream_id: i32) -> Option<usize> {
        self.open += 1;
        assert!(
            self.open <= MAX_STREAMS as usize,
            "more streams than were allowed"
        );
        self.left.push(BODY.len());
        (stream_id % 7 != 0)
            .then(|| self.left.len() - 1)
            .or_else(|| {
                self.open -= 1;
                None
            })
    }
    fn header(&mut self, _: usize, name: &[u8], value: &[u8]) {
        self.header_bytes += name.len() + value.len();
    }
    fn headers_complete(&mut self, _: &mut SessionOps, _: usize, _: bool) {}
    fn data(&mut self, _: &mut SessionOps, _: usize, _: &[u8]) {}
    fn end_stream(&mut self, _: &mut SessionOps, _: usize) {}
    fn ping(&mut self, _: &mut SessionOps) {}
    fn ping_ack(&mut self, _: &mut SessionOps) {}
    fn body(&mut self, _: &mut SessionOps, key: usize, sink: &mut Sink) -> Body {
        let left = self.left[key];
        self.left[key] -= sink.put(&BODY[BODY.len() - left..]);
        if self.left[key] == 0 {
            Body::End
        } else {
            Body::More
        }
    }
    fn closed(&mut self, _: usize, _: u32) {
        self.open -= 1;
    }
}

/// Fuzzes the HTTP/2 session with arbitrary bytes, with or without the preface, in pieces of various sizes. The number
/// of streams and the output size must stay bounded.
pub fn h2(data: &[u8]) {
    let Some((&how, data)) = data.split_first() else {
        return;
    };
    let template = Template::new(MAX_STREAMS, MAX_HEADER_BYTES as u32);
    let mut session = Session::server(&template);
    let mut handler = Answering::default();
    let mut sent = 0;
    let preface = if how & 1 == 0 { PREFACE } else { &[] };
    let piece = [1, 9, 100, 1 << 20][usize::from(how >> 1 & 3)];
    let mut answered = 0;
    for chunk in std::iter::once(preface).chain(data.chunks(piece)) {
        if session.receive(chunk, &mut handler).is_err() {
            break;
        }
        for key in answered..handler.left.len() {
            // Client streams have odd ids. Responding on a stream that does not exist must be harmless.
            let stream = 2 * key as i32 + 1;
            session
                .ops()
                .respond(stream, key, &[Header::fixed(b":status", b"200")], true);
        }
        answered = handler.left.len();
        if how & 8 != 0 {
            session.ops().reset(1, 8);
        }
        while let Ok(Some(bytes)) = session.pull(&mut handler) {
            sent += bytes.len();
        }
    }
    assert!(
        sent <= 64 * data.len() + (64 << 10),
        "{sent} bytes out for {} in",
        data.len()
    );
    assert!(
        handler.header_bytes <= 4096 * data.len().max(1),
        "headers are blown up without bound"
    );
    let _ = session.finished();
}

#[cfg(test)]
mod tests {
    use crate::fuzzing::replay;

    #[test]
    fn seeds_and_their_mutations_do_no_harm() {
        replay("http1", super::http1);
        replay("grpc", super::grpc);
        replay("json", super::json);
        replay("peer_frame", super::peer_frame);
        replay("h2", super::h2);
    }
}
