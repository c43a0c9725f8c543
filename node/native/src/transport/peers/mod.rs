//! One connection of a peer link.

pub(super) mod connection;
