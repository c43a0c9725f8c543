//! One connection of a peer link.

pub mod connection;
