//! Counts the status of every call, and reports the end of selected calls for the slow-request log and the audit log.
//!
//! Every call ends in the engine, whether the event loop answers it, a worker answers it or its client cancels it. The
//! engine can therefore detect a slow call without any work in Python for the calls that are not slow. Such a call
//! costs a copy of the start of its request and a comparison of two times.

use super::context::{CallHandler, ConnectionState};
use crate::transport::protocol::grpc;
use crate::transport::protocol::http::Metadata;
use crate::transport::queues::config::CLIENT;
use crate::transport::queues::counters::add;
use crate::transport::queues::inbox::{CallReport, Event, SlowCall};
use crate::transport::queues::message::Message;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Number of bytes kept from the start of a request. The keys of a request come before its values.
const REQUEST_HEAD_BYTES: usize = 512;
/// Number of bytes reported from the start of a response. They hold its header and its first small field.
const RESPONSE_HEAD_BYTES: usize = 64;
/// Minimum time between two reports of slow calls to the same method on the same connection. All calls to an
/// overloaded server are slow, and reporting each of them would add to the load.
const SLOW_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The reports that Python has requested for the calls to one method.
#[derive(Clone, Copy, Default)]
pub struct RequestedReports {
    /// Duration from which a call is slow. Zero disables the reports of slow calls.
    pub slow_micros: u32,
    /// Whether the end of every call is reported.
    pub every_end: bool,
    /// Whether the metadata of a call includes [`CLIENT`].
    pub with_client: bool,
}

/// The data that a call keeps for its report.
#[derive(Default)]
pub(super) struct Trace {
    /// When the call was queued for Python. `None` before that, and after the call has ended.
    began: Option<Instant>,
    /// Whether this is a streaming call whose first message is still to be kept.
    pub(super) awaits_request: bool,
    pub request_head: Vec<u8>,
    request_bytes: usize,
    response_bytes: usize,
    metadata: Option<Arc<Metadata>>,
}

/// The data that a connection keeps for the reports of its calls.
#[derive(Default)]
pub(super) struct ConnectionTrace {
    /// The metadata of the latest call that had any. Most clients repeat it, so their calls share one copy.
    metadata: Option<Arc<Metadata>>,
    /// When a slow call was last reported, by method.
    slow_reports: Vec<(u32, Instant)>,
}

impl Trace {
    /// Keeps the start of the request `message`.
    pub(super) fn keep_request(&mut self, message: &[u8]) {
        self.awaits_request = false;
        self.request_bytes = message.len();
        let head = &message[..message.len().min(REQUEST_HEAD_BYTES)];
        self.request_head.extend_from_slice(head);
    }

    /// Counts a message of a streamed response. `starts_message` is false for all but the first part of a message.
    pub(super) fn count_response(&mut self, message: &Message, starts_message: bool) {
        self.response_bytes += match message {
            Message::Part(_) if starts_message => message.len().saturating_sub(grpc::PREFIX_BYTES),
            _ => message.len(),
        };
    }
}

impl ConnectionTrace {
    /// Returns whether a slow call to `method` may be reported now, and if so starts the next interval.
    fn may_report(&mut self, method: u32, now: Instant) -> bool {
        let reports = &mut self.slow_reports;
        reports.retain(|(_, at)| now.duration_since(*at) < SLOW_REPORT_INTERVAL);
        let allowed = reports.iter().all(|(reported, _)| *reported != method);
        if allowed {
            reports.push((method, now));
        }
        allowed
    }
}

/// Returns the value of [`CLIENT`]: the remote address, followed by a space and the common name if there is one.
fn client_of(connection: &ConnectionState) -> Vec<u8> {
    let address = connection.remote.map_or("unix".into(), |a| a.to_string());
    let mut client = address.into_bytes();
    if let Some(name) = &connection.common_name {
        client.push(b' ');
        client.extend_from_slice(name);
    }
    client
}

/// Returns `at` in seconds on the clock of Python's `time.monotonic`.
fn monotonic_seconds(at: Instant) -> f64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as f64 + now.tv_nsec as f64 / 1e9 - at.elapsed().as_secs_f64()
}

impl CallHandler<'_> {
    /// Starts the trace of a call that is about to be queued for Python, and adds [`CLIENT`] to its `metadata` if the
    /// method asks for that. The request of a unary call must still be in its receive buffer.
    pub(super) fn begin_trace(&mut self, slot: usize, metadata: &mut Metadata) {
        let call = self.context.calls.get(slot);
        let Some(method) = call.method else {
            return;
        };
        let reporting = method.reporting;
        if reporting.with_client {
            let capture = &self.context.exchange.config.capture;
            if let Some(at) = capture.iter().position(|name| name == CLIENT) {
                let all = metadata.get_or_insert_with(|| vec![None; capture.len()].into());
                all[at] = Some(client_of(self.connection));
            }
        }
        call.trace.began = Some(self.context.now);
        if reporting.slow_micros == 0 {
            return;
        }
        if method.streaming {
            call.trace.awaits_request = true;
        } else {
            let message = &call.received[grpc::PREFIX_BYTES..];
            call.trace.keep_request(message);
        }
        if metadata.is_some() {
            let latest = &mut self.connection.trace.metadata;
            if latest.as_deref() != Some(metadata) {
                *latest = Some(Arc::new(metadata.clone()));
            }
            call.trace.metadata = latest.clone();
        }
    }

    /// Counts the status of a call, and reports it if it is slow or its method asks for every end. Only the first
    /// invocation for a call has an effect. `response` is the whole response of a unary call, or empty.
    #[inline]
    pub(super) fn end_trace(&mut self, slot: usize, status: u32, text: &str, response: &[u8]) {
        let call = self.context.calls.get(slot);
        let (Some(began), Some(method)) = (call.trace.began.take(), call.method) else {
            return;
        };
        let duration = self.context.now.duration_since(began);
        self.context
            .exchange
            .call_stats
            .count(method.id, status, duration);
        let limit = Duration::from_micros(method.reporting.slow_micros.into());
        let is_slow = !limit.is_zero() && duration >= limit;
        if !is_slow && !method.reporting.every_end {
            return;
        }
        let slow = is_slow.then(|| self.slow_call(slot, method.id, began));
        let slow = slow.flatten();
        if slow.is_some() || method.reporting.every_end {
            let call = self.context.calls.get(slot);
            let report = CallReport {
                call: call.id,
                method: method.id,
                status,
                text: text.to_owned(),
                response_bytes: call.trace.response_bytes + response.len(),
                response_head: response[..response.len().min(RESPONSE_HEAD_BYTES)].to_vec(),
                slow,
            };
            self.context.inbox.push(Event::CallEnded(Box::new(report)));
        }
    }

    /// Counts a slow call. Returns its details unless the rate limit suppresses them.
    #[cold]
    fn slow_call(&mut self, slot: usize, method: u32, began: Instant) -> Option<SlowCall> {
        let slow_calls = &self.context.exchange.counters.slow_calls;
        add(slow_calls, 1);
        if !self.connection.trace.may_report(method, self.context.now) {
            return None;
        }
        let trace = &self.context.calls.get(slot).trace;
        let began_at = monotonic_seconds(began);
        Some(SlowCall {
            client: client_of(self.connection),
            metadata: trace.metadata.as_deref().cloned().flatten(),
            request_head: trace.request_head.clone(),
            request_bytes: trace.request_bytes,
            began_at,
            ended_at: began_at + self.context.now.duration_since(began).as_secs_f64(),
            slow_calls: slow_calls.load(Ordering::Relaxed),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reports_are_limited_per_method() {
        let (mut trace, now) = (ConnectionTrace::default(), Instant::now());
        assert!(trace.may_report(1, now));
        assert!(!trace.may_report(1, now + SLOW_REPORT_INTERVAL / 2));
        assert!(trace.may_report(2, now + SLOW_REPORT_INTERVAL / 2));
        assert!(trace.may_report(1, now + SLOW_REPORT_INTERVAL));
        assert!(!trace.may_report(2, now + SLOW_REPORT_INTERVAL));
    }
}
