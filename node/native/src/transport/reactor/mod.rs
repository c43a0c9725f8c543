//! The event loop, the choice of the thread that runs it, accepting and dialing, and the budget for partial requests.

pub mod accepting;
pub mod descriptors;
pub mod dialing;
pub mod driver;
pub mod event_loop;
pub mod partial_requests;
