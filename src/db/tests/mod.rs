//! Tests sessions against a fake dqlite server.

pub(super) mod fake;
mod random;
