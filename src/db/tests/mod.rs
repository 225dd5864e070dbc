//! Tests sessions against a fake engine.

pub(super) mod fake;
mod random;
