//! The JSON gateway: RPCs over plain HTTP, for example `POST /v3/kv/range` with `{"key":"Zm9v"}`.
//!
//! Python registers the mapping from paths to RPCs, and the message descriptors. A request becomes an ordinary call, so
//! Python sees the same method and the same bytes as with gRPC. The response is queued as protobuf and converted to
//! JSON as the client reads it, so all queue limits apply to it too. Codes, messages and formats match grpc-gateway:
//!
//! * A unary call returns the response message, or `{"code":5, "message":"..."}` with the HTTP status for that code.
//! * A streaming call returns one line per message: `{"result":{...}}`, or `{"error":{...}}` as the last line. The
//!   client's request body is read completely first.
//! * In HTTP/1.1 each line is one chunk, because clients such as etcd3gw parse each chunk separately. A chunk starts with
//!   its size, so the whole line is converted before any of it is sent.

use super::calls::{Kind, Method, ResponseEnd};
use super::context::CallHandler;
use super::requests::unknown_method;
use crate::transport::net::failures::Side;
use crate::transport::net::timers::Timer;
use crate::transport::protocol::body_buffer::BodyBuffer;
use crate::transport::protocol::grpc::{self, status};
use crate::transport::protocol::h2::{Body, Header, code};
use crate::transport::protocol::http::{HttpReply, HttpRequest};
use crate::transport::protocol::http1::is_field_safe;
use crate::transport::protocol::json::print::{Malformed, Printer, Shapes, quoted};
use crate::transport::protocol::json::read;
use crate::transport::protocol::responder::Responder;
use crate::transport::queues::config::CROSS_ORIGIN;
use crate::transport::queues::inbox::Event;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(super) const CONTENT_TYPE_JSON: Header = Header::fixed(b"content-type", JSON.as_bytes());
const JSON: &str = "application/json";
/// Number of bytes of JSON text that are generated ahead of what the client has read, except for a chunked stream.
const TEXT_BYTES: usize = 16 << 10;
/// A line that waits for further parts of its message may use 1/`LINE_SHARE` of `max_queued_bytes_of_streams`.
const LINE_SHARE: usize = 4;
const LINE_SPLIT: &str =
    "a JSON response exceeds the memory for streams and is sent in several chunks";
/// A response message up to this size is converted in one piece and sent with a Content-Length header.
const SHORT_BYTES: usize = 64 << 10;
/// Maximum number of messages in a streaming request. They all reach Python at once, and a body could otherwise hold a
/// million minimal messages.
const MAX_MESSAGES: usize = 1024;

/// The gateway's routing table, which maps HTTP paths to RPCs.
pub struct Gateway {
    routes: HashMap<String, Route>,
    /// The first segments of the routes, for example `/v3/`. The gateway handles every path with such a prefix.
    roots: HashSet<String>,
    shapes: Arc<Shapes>,
}

struct Route {
    /// The gRPC path of the RPC.
    rpc: String,
    /// `None` if the descriptors do not define the RPC.
    types: Option<Types>,
}

struct Types {
    request: MessageDescriptor,
    /// Whether the client may send several request messages.
    is_many: bool,
    /// Index of the response type in `Shapes`.
    answer: usize,
    is_stream: bool,
}

/// A JSON request converted to a gRPC call.
struct Transcoded {
    method: Method,
    messages: Vec<Vec<u8>>,
    answer: JsonAnswer,
}

/// A gRPC status code and its message.
type Refusal = (u32, String);

impl Gateway {
    /// Builds the gateway from the descriptors in `pool`. `routes` holds pairs of an HTTP path and a gRPC method path.
    pub fn new(pool: &DescriptorPool, routes: Vec<(String, String)>) -> Result<Self, String> {
        let shapes = Arc::new(Shapes::new(pool)?);
        let types = |rpc: &str| {
            let (service, method) = rpc.strip_prefix('/')?.split_once('/')?;
            let service = pool.get_service_by_name(service)?;
            let method = service.methods().find(|m| m.name() == method)?;
            Some(Types {
                request: method.input(),
                is_many: method.is_client_streaming(),
                answer: shapes.place(method.output().full_name())?,
                is_stream: method.is_server_streaming(),
            })
        };
        let mut gateway = Gateway {
            routes: HashMap::new(),
            roots: HashSet::new(),
            shapes: shapes.clone(),
        };
        for (path, rpc) in routes {
            let root =
                root(&path).ok_or_else(|| format!("{path}: the route needs a parent path"))?;
            gateway.roots.insert(root.to_owned());
            let types = types(&rpc);
            gateway.routes.insert(path, Route { rpc, types });
        }
        Ok(gateway)
    }

    fn owns(&self, target: &str) -> bool {
        root(target).is_some_and(|root| self.roots.contains(root))
    }

    fn transcode(
        &self,
        methods: &HashMap<Vec<u8>, Method>,
        request: &HttpRequest,
    ) -> Result<Transcoded, Refusal> {
        let path = request.path.split(['?', '#']).next().unwrap_or_default();
        let Some(route) = self.routes.get(path) else {
            return Err((status::NOT_FOUND, "Not Found".to_owned()));
        };
        if request.method != "POST" {
            return Err((status::UNIMPLEMENTED, "Method Not Allowed".to_owned()));
        }
        let method = methods.get(route.rpc.as_bytes());
        let (Some(method), Some(types)) = (method, &route.types) else {
            let text = unknown_method(methods, &route.rpc);
            return Err((status::UNIMPLEMENTED, text));
        };
        let messages = types.messages(&request.body);
        Ok(Transcoded {
            method: *method,
            messages: messages.map_err(|text| (status::INVALID_ARGUMENT, text))?,
            answer: JsonAnswer::new(self.shapes.clone(), types.answer, types.is_stream),
        })
    }
}

/// Returns the prefix of `path` up to and including the second slash.
fn root(path: &str) -> Option<&str> {
    let end = path.strip_prefix('/')?.find('/')?;
    path.get(..end + 2)
}

impl Types {
    fn messages(&self, body: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let limit = if self.is_many { MAX_MESSAGES + 1 } else { 1 };
        let texts = read::texts(body).take(limit);
        let mut messages = texts
            .map(|text| read::message(&self.request, text?))
            .collect::<Result<Vec<_>, _>>()?;
        if messages.len() > MAX_MESSAGES {
            return Err(format!("more than {MAX_MESSAGES} messages"));
        }
        if messages.is_empty() && !self.is_many {
            messages.push(Vec::new()); // an empty body means an empty message
        }
        Ok(messages)
    }
}

/// The state of converting a call's response from protobuf to JSON.
pub(super) struct JsonAnswer {
    shapes: Arc<Shapes>,
    shape: usize,
    is_stream: bool,
    printer: Printer,
    /// Generated JSON text. The bytes before offset `given` have been sent.
    text: String,
    given: usize,
    /// The start of the current line has been sent without its end.
    is_split: bool,
    /// The error line to send after the last message, if any.
    last: String,
}

impl JsonAnswer {
    fn new(shapes: Arc<Shapes>, shape: usize, is_stream: bool) -> Self {
        JsonAnswer {
            shapes,
            shape,
            is_stream,
            printer: Printer::new(!is_stream),
            text: String::new(),
            given: 0,
            is_split: false,
            last: String::new(),
        }
    }

    /// Converts a short response message to JSON in one piece.
    fn whole(&mut self, message: &[u8]) -> Result<String, Malformed> {
        let mut text = String::with_capacity(2 * message.len());
        self.printer.begin(self.shape, message.len(), &mut text);
        self.printer
            .print(&self.shapes, message, &mut text, usize::MAX)?;
        Ok(text)
    }

    /// Converts the first length-prefixed message in `queued`, or its remainder, until the text has `max_bytes` bytes.
    /// Returns the number of bytes consumed from `queued`.
    fn print(&mut self, queued: &[u8], max_bytes: usize) -> Result<usize, Malformed> {
        let mut at = 0;
        if !self.printer.is_open() {
            let Some(bytes) = grpc::framed_bytes(queued).checked_sub(grpc::PREFIX_BYTES) else {
                // The last line is normally empty, which frees the buffer. A stream may be idle for weeks.
                self.text = std::mem::take(&mut self.last);
                return Ok(0);
            };
            at = grpc::PREFIX_BYTES;
            if self.is_stream {
                self.text.push_str("{\"result\":");
            }
            self.printer.begin(self.shape, bytes, &mut self.text);
        }
        at += self
            .printer
            .print(&self.shapes, &queued[at..], &mut self.text, max_bytes)?;
        if self.is_stream && !self.printer.is_open() {
            self.text.push_str("}\n");
        }
        Ok(at)
    }

    fn write_body(&mut self, sink: &mut impl BodyBuffer) -> usize {
        let n = sink.put(&self.text.as_bytes()[self.given..]);
        self.given += n;
        if self.given == self.text.len() {
            self.text.clear();
            self.text.shrink_to(2 * TEXT_BYTES);
            self.given = 0;
        }
        n
    }
}

impl CallHandler<'_> {
    /// Returns the gateway if this listener serves it and it handles the request target `target`.
    pub fn gateway(&self, target: &str) -> Option<Arc<Gateway>> {
        let gateway = self
            .context
            .gateway
            .as_ref()
            .filter(|_| self.connection.scope.serves_gateway())?;
        gateway.owns(target).then(|| gateway.clone())
    }

    /// Dispatches a complete non-gRPC request. A gateway path becomes an RPC call. Any other path is passed to Python
    /// as a plain HTTP request.
    pub(super) fn requested(
        &mut self,
        responder: &mut dyn Responder,
        slot: usize,
        request: Box<HttpRequest>,
    ) {
        let gateway = self.gateway(&request.path);
        let call = self.context.calls.get(slot);
        call.is_head = request.method == "HEAD";
        let Some(gateway) = gateway else {
            call.kind = Kind::Http;
            if let Some((code, text)) = self
                .connection
                .scope
                .refusal(&request.path, self.connection.is_authenticated)
            {
                return self.refuse(responder, slot, status::PERMISSION_DENIED, code, text);
            }
            call.announced = true;
            let call = call.id;
            return self.context.inbox.push(Event::Http { call, request });
        };
        if let Err((status, text)) = self.call(slot, &gateway, *request) {
            self.fail(responder, slot, status, &text);
        }
    }

    fn call(
        &mut self,
        slot: usize,
        gateway: &Gateway,
        request: HttpRequest,
    ) -> Result<(), Refusal> {
        let transcoded = gateway.transcode(&self.context.methods, &request)?;
        let max = self.context.exchange.config.max_message_bytes;
        if let Some(large) = transcoded.messages.iter().find(|m| m.len() > max) {
            return Err((
                status::RESOURCE_EXHAUSTED,
                grpc::too_large(large.len(), max),
            ));
        }
        let method = transcoded.method;
        let call = self.context.calls.get(slot);
        call.json = Some(Box::new(transcoded.answer));
        call.method = Some(method);
        call.metadata = request.metadata;
        let capture = &self.context.exchange.config.capture;
        let marker = capture.iter().position(|name| name == CROSS_ORIGIN);
        if let Some(at) = marker.filter(|_| request.site.is_cross_origin()) {
            let all = (call.metadata).get_or_insert_with(|| vec![None; capture.len()].into());
            all[at] = Some(b"true".to_vec());
        }
        if let Some(timeout) = request.timeout {
            call.deadline = self.context.now.checked_add(timeout);
        }
        if let Some(at) = call.deadline {
            self.context.timers.set(at, Timer::Call(call.id));
        }
        if !method.streaming {
            let message = transcoded.messages.concat(); // there is exactly one message
            call.received
                .extend_from_slice(&grpc::prefix(message.len()));
            call.received.extend_from_slice(&message);
            self.connection.admission.received += call.received.len();
            self.begin_unary(slot);
            self.complete(slot);
            return Ok(());
        }
        self.begin_stream(slot, method);
        let call = self.context.calls.get(slot);
        if let (true, Some(request)) = (call.trace.awaits_request, transcoded.messages.first()) {
            call.trace.keep_request(request);
        }
        let call = call.id;
        for message in transcoded.messages {
            let message = self.context.inbox.arena.put(&message);
            self.context
                .inbox
                .push(Event::StreamMessage { call, message });
        }
        self.context.inbox.push(Event::StreamHalfClose { call });
        Ok(())
    }

    /// Sends the response to a unary gateway call in one piece. Returns false, and sends nothing, if the message is too
    /// long for that or the call is not a gateway call.
    pub(super) fn reply_json(
        &mut self,
        responder: &mut dyn Responder,
        slot: usize,
        message: &[u8],
    ) -> bool {
        let Some(json) = &mut self.context.calls.get(slot).json else {
            return false;
        };
        if message.len() > SHORT_BYTES {
            return false;
        }
        let text = json.whole(message);
        self.context.calls.get(slot).json = None;
        match text {
            Ok(text) => self.http_reply(responder, slot, reply(200, text)),
            Err(Malformed) => {
                self.finish_json(responder, slot, status::INTERNAL, "malformed response")
            }
        }
        true
    }

    /// Finishes a non-gRPC call with a gRPC status. An error is sent as JSON.
    pub(super) fn finish_json(
        &mut self,
        responder: &mut dyn Responder,
        slot: usize,
        status: u32,
        text: &str,
    ) {
        let call = self.context.calls.get(slot);
        let is_stream = call.json.as_ref().is_some_and(|json| json.is_stream);
        let error = match (status, is_stream) {
            (0, _) => String::new(),
            (_, true) => {
                let text = quoted(text);
                format!("{{\"error\":{{\"code\":{status},\"message\":{text}}}}}\n")
            }
            (_, false) => format!("{{\"code\":{status}, \"message\":{}}}", quoted(text)),
        };
        if !call.headers_sent {
            call.json = None;
            let mut reply = reply(http_status(status), error);
            if status == status::UNAUTHENTICATED && is_field_safe(text) {
                let challenge = ("WWW-Authenticate".to_owned(), text.to_owned());
                reply.headers.push(challenge);
            }
            return self.http_reply(responder, slot, reply);
        }
        self.close_request(slot);
        let call = self.context.calls.get(slot);
        call.ending = Some(ResponseEnd::Plain);
        if let Some(json) = &mut call.json {
            json.last = error;
        }
        if std::mem::take(&mut call.parked) {
            responder.resume(call.stream_id);
        }
    }

    /// Writes the next bytes of a JSON response body to `sink`. This is the gateway's variant of
    /// [`CallHandler::write_body`].
    pub(super) fn write_json_body(
        &mut self,
        responder: &mut dyn Responder,
        slot: usize,
        sink: &mut impl BodyBuffer,
    ) -> Body {
        let exchange = &self.context.exchange;
        let max_bytes = exchange.config.max_queued_bytes_of_streams;
        let call = self.context.calls.get(slot);
        let Some(json) = &mut call.json else {
            return Body::End;
        };
        let (mut taken, mut awaits_parts, mut is_too_large) = (0, false, false);
        if json.given == 0 {
            let whole_line = json.is_stream && responder.is_chunked() && !json.is_split;
            let text_bytes = if whole_line { usize::MAX } else { TEXT_BYTES };
            let Ok(bytes) = json.print(&call.out[call.sent..], text_bytes) else {
                let cause = "it cannot be converted to JSON";
                self.abort_response(responder, slot, code::INTERNAL_ERROR, cause);
                return Body::Later;
            };
            taken = bytes;
            if whole_line && json.printer.is_open() {
                is_too_large = json.text.len() > max_bytes / LINE_SHARE
                    || exchange.streams_queued.load(Ordering::SeqCst) > max_bytes as i64;
                awaits_parts = !is_too_large;
            }
            if !awaits_parts {
                json.is_split = json.printer.is_open();
                responder.begin_chunk(json.text.len());
            }
        }
        let given = if awaits_parts {
            0
        } else {
            json.write_body(sink)
        };
        if let Some(backlog) = &call.backlog {
            backlog.hold(json.text.len());
        }
        let body = match call.ending {
            _ if given > 0 => Body::More,
            Some(_) => Body::End,
            None => {
                call.parked = true;
                Body::Later
            }
        };
        if taken > 0 {
            self.taken(slot, taken);
        }
        if is_too_large {
            self.report(Side::Request, LINE_SPLIT.into());
        }
        body
    }
}

fn reply(status: u16, text: String) -> HttpReply {
    HttpReply {
        status,
        content_type: JSON.to_owned(),
        headers: Vec::new(),
        body: text.into_bytes(),
    }
}

/// Builds the JSON error response for a request that is rejected before it becomes a call.
pub(super) fn refusal(status: u32, text: &str) -> HttpReply {
    let text = format!("{{\"code\":{status}, \"message\":{}}}", quoted(text));
    reply(http_status(status), text)
}

/// Maps a gRPC status code to an HTTP status, as specified in `google/rpc/code.proto`.
fn http_status(status: u32) -> u16 {
    match status {
        0 => 200,
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    }
}
