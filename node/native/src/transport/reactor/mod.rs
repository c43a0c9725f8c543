//! The event loop, the choice of the thread that runs it, accepting and dialing, and the budget for partial requests.

mod accepting;
pub(super) mod descriptors;
mod dialing;
pub(super) mod driver;
pub(super) mod event_loop;
mod partial_requests;
