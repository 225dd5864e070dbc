//! Reads from a running cluster: its databases and their pages.

pub mod connection;
pub mod databases;
pub mod source;
