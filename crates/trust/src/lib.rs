//! Decides whose certificates are accepted, and with which rights, for the library and for the program's SQL port.

#![forbid(unsafe_code)]

pub mod certificate;
mod pool;
mod pools;
mod rights;
mod verifiers;

pub use pool::Usage;
pub use pools::{Certificates, Pools};
pub use rights::Rights;
pub use verifiers::{Accepted, AnyMember, Expected};
