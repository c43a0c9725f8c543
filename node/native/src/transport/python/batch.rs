//! Converts the inbox to the Python lists of a `Batch`, in one pass while holding the GIL.
//!
//! Unary calls are grouped by method, as a list of ids and a list of messages. That form is the cheapest to build and
//! to iterate over (docs/decisions/0002-batch-crossing.md). All other events form one ordered list of tuples.

use crate::transport::protocol::http::Metadata;
use crate::transport::queues::inbox::{CallReport, Event, Inbox, SlowCall, UnaryGroup};
use crate::transport::queues::message::{Arena, Message};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

macro_rules! kinds {
    ($($name:ident = $value:literal),* $(,)?) => {
        /// Event kind constants, matching those in `_engine.pyi`.
        pub mod kind {
            $(pub const $name: u8 = $value;)*
            pub const ALL: &[(&str, u8)] = &[$((stringify!($name), $value)),*];
        }
    };
}

kinds!(
    EV_STREAM_OPEN = 1,
    EV_STREAM_MESSAGE = 2,
    EV_STREAM_HALF_CLOSE = 3,
    EV_STREAM_DRAINED = 4,
    EV_CANCELLED = 5,
    EV_HTTP = 6,
    EV_PEER_UP = 7,
    EV_PEER_REJECTED = 8,
    EV_PEER_DOWN = 9,
    EV_PEER_INBOUND = 10,
    EV_PEER_INBOUND_CLOSED = 11,
    EV_CALL_ENDED = 12,
    EV_PEER_DIAL_FAILED = 13,
);

/// The unary calls, events and peer frames that arrived since the last poll. `_engine.pyi` describes the fields.
#[pyclass(frozen, module = "raftkv_node._engine")]
pub(super) struct Batch {
    #[pyo3(get)]
    unary: Py<PyList>,
    #[pyo3(get)]
    events: Py<PyList>,
    #[pyo3(get)]
    peer: Py<PyList>,
}

#[pymethods]
impl Batch {
    fn __bool__(&self, py: Python<'_>) -> bool {
        [&self.unary, &self.events, &self.peer]
            .iter()
            .any(|list| !list.bind(py).is_empty())
    }
}

impl Batch {
    /// Converts the contents of `inbox` to Python objects.
    pub(super) fn new(py: Python<'_>, inbox: &mut Inbox) -> PyResult<Self> {
        let unary = PyList::empty(py);
        for group in inbox.unary.iter().filter(|group| !group.calls.is_empty()) {
            unary.append(group_to_python(py, group, &inbox.arena)?)?;
        }
        let events = inbox
            .events
            .drain(..)
            .map(|event| event_to_python(py, event, &inbox.arena));
        let events = PyList::new(py, events.collect::<PyResult<Vec<_>>>()?)?;
        let peer = PyList::empty(py);
        for (link, frames) in &inbox.peer {
            peer.append((*link, bytes_list(py, frames, &inbox.arena)?))?;
        }
        Ok(Batch {
            unary: unary.unbind(),
            events: events.unbind(),
            peer: peer.unbind(),
        })
    }
}

fn bytes_list<'py>(
    py: Python<'py>,
    messages: &[Message],
    arena: &Arena,
) -> PyResult<Bound<'py, PyList>> {
    PyList::new(
        py,
        messages.iter().map(|m| PyBytes::new(py, m.bytes(arena))),
    )
}

fn group_to_python<'py>(
    py: Python<'py>,
    group: &UnaryGroup,
    arena: &Arena,
) -> PyResult<Bound<'py, PyTuple>> {
    let ids = PyList::new(py, &group.calls)?;
    let messages = bytes_list(py, &group.messages, arena)?;
    let metadata = match group.any_metadata {
        false => None,
        true => {
            let each = group.metadata.iter().map(|m| metadata_to_python(py, m));
            Some(PyList::new(py, each.collect::<PyResult<Vec<_>>>()?)?)
        }
    };
    (group.method, ids, messages, metadata).into_pyobject(py)
}

fn metadata_to_python<'py>(
    py: Python<'py>,
    metadata: &Metadata,
) -> PyResult<Option<Bound<'py, PyTuple>>> {
    let values = |all: &[Option<Vec<u8>>]| {
        PyTuple::new(
            py,
            all.iter().map(|v| v.as_ref().map(|v| PyBytes::new(py, v))),
        )
    };
    metadata.as_deref().map(values).transpose()
}

fn report_to_python<'py>(py: Python<'py>, report: &CallReport) -> PyResult<Bound<'py, PyAny>> {
    let details = |slow: &SlowCall| {
        (
            PyBytes::new(py, &slow.client),
            metadata_to_python(py, &slow.metadata)?,
            PyBytes::new(py, &slow.request_head),
            slow.request_bytes,
            slow.began_at,
            slow.ended_at,
            slow.slow_calls,
        )
            .into_bound_py_any(py)
    };
    (
        kind::EV_CALL_ENDED,
        report.call,
        report.method,
        report.status,
        &report.text,
        report.response_bytes,
        PyBytes::new(py, &report.response_head),
        report.slow.as_ref().map(details).transpose()?,
    )
        .into_bound_py_any(py)
}

fn event_to_python<'py>(
    py: Python<'py>,
    event: Event,
    arena: &Arena,
) -> PyResult<Bound<'py, PyAny>> {
    use kind::*;
    let bytes = |b: &[u8]| PyBytes::new(py, b);
    match event {
        Event::StreamOpen {
            call,
            method,
            metadata,
        } => (
            EV_STREAM_OPEN,
            call,
            method,
            metadata_to_python(py, &metadata)?,
        )
            .into_bound_py_any(py),
        Event::StreamMessage { call, message } => {
            (EV_STREAM_MESSAGE, call, bytes(message.bytes(arena))).into_bound_py_any(py)
        }
        Event::StreamHalfClose { call } => (EV_STREAM_HALF_CLOSE, call).into_bound_py_any(py),
        Event::StreamDrained { call } => (EV_STREAM_DRAINED, call).into_bound_py_any(py),
        Event::Cancelled { call } => (EV_CANCELLED, call).into_bound_py_any(py),
        Event::CallEnded(report) => report_to_python(py, &report),
        Event::Http { call, request } => {
            let metadata = metadata_to_python(py, &request.metadata)?;
            (
                EV_HTTP,
                call,
                request.method,
                request.path,
                bytes(&request.body),
                metadata,
            )
                .into_bound_py_any(py)
        }
        Event::PeerUp { link, hello_reply } => {
            (EV_PEER_UP, link, bytes(&hello_reply)).into_bound_py_any(py)
        }
        Event::PeerRejected { link, reason } => {
            (EV_PEER_REJECTED, link, bytes(&reason)).into_bound_py_any(py)
        }
        Event::PeerDialFailed { link } => (EV_PEER_DIAL_FAILED, link).into_bound_py_any(py),
        Event::PeerDown { link } => (EV_PEER_DOWN, link).into_bound_py_any(py),
        Event::PeerInbound {
            link,
            hello,
            remote,
        } => (EV_PEER_INBOUND, link, bytes(&hello), remote.to_string()).into_bound_py_any(py),
        Event::PeerInboundClosed { link } => (EV_PEER_INBOUND_CLOSED, link).into_bound_py_any(py),
    }
}
