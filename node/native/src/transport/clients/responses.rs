//! Completes calls: with replies and errors from Python, and with rejections and deadline errors from the engine
//! itself.
//!
//! These methods only submit frames and fill the call's send queue. The connection is flushed at the end of the reactor
//! round.

use super::calls::{Call, Kind, ResponseEnd};
use super::context::CallHandler;
use super::gateway::CONTENT_TYPE_JSON;
use crate::transport::net::failures::Side;
use crate::transport::protocol::grpc::{self, status};
use crate::transport::protocol::h2::{Header, code};
use crate::transport::protocol::http::HttpReply;
use crate::transport::protocol::responder::Responder;
use crate::transport::queues::counters::add;
use crate::transport::queues::inbox::Event;
use crate::transport::queues::message::{Arena, Message};

const STATUS_200: Header = Header::fixed(b":status", b"200");
const CONTENT_TYPE_GRPC: Header = Header::fixed(b"content-type", b"application/grpc");
const DEADLINE_TEXT: &str = "context deadline exceeded";

impl CallHandler<'_> {
    /// Fails a call on the engine's own initiative. If Python knows about the call, it receives a cancellation event.
    pub(super) fn fail(&mut self, ops: &mut dyn Responder, slot: usize, status: u32, text: &str) {
        let call = self.context.calls.get(slot);
        if call.finished {
            return;
        }
        self.note_failed(slot);
        self.finish(ops, slot, status, text);
    }

    /// Counts a call that the engine fails, and notifies Python if it knows about the call.
    pub(super) fn note_failed(&mut self, slot: usize) {
        let call = self.context.calls.get(slot);
        if call.announced {
            add(&self.context.exchange.counters.calls_cancelled, 1);
            self.context.inbox.push(Event::Cancelled { call: call.id });
        } else {
            add(&self.context.exchange.counters.calls_rejected, 1);
        }
    }

    /// Rejects a request. A gRPC or JSON gateway request fails with the gRPC `status`, and a plain HTTP request with
    /// `http_status`.
    pub fn refuse(
        &mut self,
        ops: &mut dyn Responder,
        slot: usize,
        status: u32,
        http_status: u16,
        text: &str,
    ) {
        let call = self.context.calls.get(slot);
        let is_grpc = call.is_grpc;
        let path = call.http.as_ref().map_or("", |http| &http.path).to_owned();
        if is_grpc || self.gateway(&path).is_some() {
            return self.fail(ops, slot, status, text);
        }
        add(&self.context.exchange.counters.calls_rejected, 1);
        let reply = HttpReply {
            status: http_status,
            content_type: "text/plain".into(),
            headers: Vec::new(),
            body: text.as_bytes().to_vec(),
        };
        self.http_reply(ops, slot, reply);
    }

    /// Marks a call as finished. Further request data is discarded, and no cancellation is reported to Python.
    pub(super) fn close_request(&mut self, slot: usize) {
        self.drop_request(slot);
        let call = self.context.calls.get(slot);
        call.kind = Kind::Over;
        call.finished = true;
    }

    /// Finishes a call with a gRPC status, which is sent after any queued messages.
    pub fn finish(&mut self, ops: &mut dyn Responder, slot: usize, status: u32, text: &str) {
        let call = self.context.calls.get(slot);
        if call.finished {
            return;
        }
        self.end_trace(slot, status, text, &[]);
        let call = self.context.calls.get(slot);
        if call.remaining_bytes > 0 {
            // A status cannot follow a partial message. Clients treat the reset as a transport failure and retry.
            return self.abort_response(ops, slot, code::INTERNAL_ERROR, text);
        }
        if !call.is_grpc {
            return self.finish_json(ops, slot, status, text);
        }
        self.close_request(slot);
        self.connection.sent_since_ping = true;
        let call = self.context.calls.get(slot);
        let text = grpc::percent_encode(text);
        if call.headers_sent {
            call.ending = Some(ResponseEnd::Status(status, text));
            if std::mem::take(&mut call.parked) {
                ops.resume(call.stream_id);
            }
            return;
        }
        call.headers_sent = true;
        let status = status.to_string();
        let headers = [
            STATUS_200,
            CONTENT_TYPE_GRPC,
            Header::copied(b"grpc-status", status.as_bytes()),
            Header::copied(b"grpc-message", &text),
        ];
        let n = if text.is_empty() { 3 } else { 4 };
        ops.respond(call.stream_id, slot, &headers[..n], false);
    }

    /// Sends the successful response to a unary call.
    pub fn reply(&mut self, ops: &mut dyn Responder, slot: usize, message: Message, arena: &Arena) {
        let call = self.context.calls.get(slot);
        if call.finished || !call.announced || !matches!(call.kind, Kind::Unary) {
            return;
        }
        if message.len() > grpc::MAX_MESSAGE_BYTES {
            let text = "the response exceeds the maximum gRPC message size";
            return self.finish(ops, slot, status::RESOURCE_EXHAUSTED, text);
        }
        let is_grpc = call.is_grpc;
        self.end_trace(slot, 0, "", message.bytes(arena));
        if !is_grpc && self.reply_json(ops, slot, message.bytes(arena)) {
            return;
        }
        self.close_request(slot);
        self.connection.sent_since_ping = true;
        let call = self.context.calls.get(slot);
        push_message(call, message, arena);
        call.ending = Some(ResponseEnd::Status(0, Vec::new()));
        call.headers_sent = true;
        let bytes = call.queued() as u64;
        self.add_unsent(bytes);
        let call = self.context.calls.get(slot);
        ops.respond(call.stream_id, slot, &begin(call), true);
    }

    /// Queues a message, or part of a message, on a streaming call. The sender is responsible for backpressure, based
    /// on the queue size that is reported to it.
    pub fn stream_send(
        &mut self,
        ops: &mut dyn Responder,
        slot: usize,
        message: Message,
        arena: &Arena,
    ) {
        let call = self.context.calls.get(slot);
        if call.finished || !matches!(call.kind, Kind::Stream) {
            return;
        }
        self.connection.sent_since_ping = true;
        call.trace
            .count_response(&message, call.remaining_bytes == 0);
        push_message(call, message, arena);
        if !call.headers_sent {
            call.headers_sent = true;
            ops.respond(call.stream_id, slot, &begin(call), true);
        } else if std::mem::take(&mut call.parked) {
            ops.resume(call.stream_id);
        }
    }

    /// Sends the response to a plain HTTP request.
    pub fn http_reply(&mut self, ops: &mut dyn Responder, slot: usize, reply: HttpReply) {
        let call = self.context.calls.get(slot);
        if call.finished || call.is_grpc {
            return;
        }
        self.close_request(slot);
        let call = self.context.calls.get(slot);
        let status = reply.status.to_string();
        let length = reply.body.len().to_string();
        let extra: Vec<_> = reply
            .headers
            .iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value))
            .collect();
        let mut headers = vec![Header::copied(b":status", status.as_bytes())];
        if !reply.content_type.is_empty() {
            headers.push(Header::copied(
                b"content-type",
                reply.content_type.as_bytes(),
            ));
        }
        headers.push(Header::copied(b"content-length", length.as_bytes()));
        headers.extend(
            extra
                .iter()
                .map(|(name, value)| Header::copied(name.as_bytes(), value.as_bytes())),
        );
        let has_body = !call.is_head && !reply.body.is_empty();
        if has_body {
            call.out = reply.body;
            call.ending = Some(ResponseEnd::Plain);
        }
        call.headers_sent = true;
        let bytes = call.queued() as u64;
        self.add_unsent(bytes);
        let call = self.context.calls.get(slot);
        ops.respond(call.stream_id, slot, &headers, has_body);
    }

    /// Fails a call whose deadline has passed.
    pub fn deadline(&mut self, ops: &mut dyn Responder, slot: usize) {
        let call = self.context.calls.get(slot);
        if call.finished {
            return;
        }
        add(&self.context.exchange.counters.deadline_exceeded, 1);
        if call.headers_sent && call.queued() > 0 {
            // Messages are still queued, so reset the stream. The client tracks the deadline and reports the status
            // itself.
            if call.announced {
                self.context.inbox.push(Event::Cancelled { call: call.id });
            }
            self.end_trace(slot, status::DEADLINE_EXCEEDED, DEADLINE_TEXT, &[]);
            return self.abort_response(ops, slot, code::CANCEL, DEADLINE_TEXT);
        }
        self.fail(ops, slot, status::DEADLINE_EXCEEDED, DEADLINE_TEXT);
    }

    /// Resets a stream whose response has begun, and reports the cause, which the client cannot receive any more.
    pub(super) fn abort_response(
        &mut self,
        ops: &mut dyn Responder,
        slot: usize,
        error_code: u32,
        cause: &str,
    ) {
        self.report(Side::Request, format!("a response was aborted: {cause}"));
        self.abort(ops, slot, error_code);
    }

    /// Resets a stream and drops its queued data. nghttp2 reports the stream as closed later.
    pub(super) fn abort(&mut self, ops: &mut dyn Responder, slot: usize, error_code: u32) {
        self.close_request(slot);
        let call = self.context.calls.get(slot);
        let unsent = call.unsent_answer();
        self.answered(unsent);
        let call = self.context.calls.get(slot);
        call.out.clear();
        call.sent = 0;
        ops.reset(call.stream_id, error_code);
    }
}

/// Returns the headers of a response that carries messages.
fn begin(call: &Call) -> [Header<'static>; 2] {
    let content_type = match call.json {
        None => CONTENT_TYPE_GRPC,
        Some(_) => CONTENT_TYPE_JSON,
    };
    [STATUS_200, content_type]
}

fn push_message(call: &mut Call, message: Message, arena: &Arena) {
    let framed = match message {
        Message::Framed(buf) => buf,
        Message::Part(buf) => {
            if call.remaining_bytes == 0 {
                call.remaining_bytes = grpc::framed_bytes(&buf);
            }
            call.remaining_bytes = call.remaining_bytes.saturating_sub(buf.len());
            buf
        }
        message => {
            let bytes = message.bytes(arena);
            call.out.reserve(bytes.len() + grpc::PREFIX_BYTES);
            call.out.extend_from_slice(&grpc::prefix(bytes.len()));
            call.out.extend_from_slice(bytes);
            return;
        }
    };
    if call.out.is_empty() {
        call.out = framed; // `sent` is 0 whenever the queue is empty (see `Call::compact`)
    } else {
        call.out.extend_from_slice(&framed);
    }
}
