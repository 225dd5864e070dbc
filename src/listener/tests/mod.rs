//! Tests the listener with real sockets, in front of a fake dqlite engine and a real one.

mod arrivals;
mod flow;
mod harness;
mod limits;
mod live;
mod live_limits;
mod requests;
