//! The event loop, the choice of the thread that runs it, accepting and dialing, and the memory budgets.

mod accepting;
pub(super) mod connection_memory;
pub(super) mod descriptors;
mod dialing;
pub(super) mod driver;
pub(super) mod event_loop;
mod partial_requests;
mod send_buffers;
mod watchdog;
