//! The transport: HTTP/2 with gRPC framing, plain HTTP/1.1, TLS and peer links, with a batch interface to Python.
//!
//! One event loop ([`reactor`]) owns every socket. A round is one iteration of that loop. Rounds run on the I/O thread
//! or on the thread that polls. Python's threads exchange data with the loop through two [`queues`]. Python fetches
//! everything that has arrived in one call, and returns lists of replies. Neither side waits for the other, and no
//! round needs the GIL. A unary call takes this path:
//!
//! ```text
//! kernel ─ net::socket ─ protocol::h2 ─ clients::requests  ─ Inbox  ═ poll  ═► Python
//! kernel ◄ net::socket ◄ protocol::h2 ◄ clients::responses ◄ Outbox ◄ reply ═  Python
//! ```
//!
//! The directories are layers, and each uses only those below it. From top to bottom, they are [`python`], [`reactor`],
//! [`clients`] beside [`peers`], [`queues`], [`protocol`] and [`net`].

mod clients;
pub mod net;
mod peers;
pub mod protocol;
mod python;
mod queues;
mod reactor;

pub use python::engine::register;
