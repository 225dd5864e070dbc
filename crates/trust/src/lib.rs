//! Reads certificates, and decides whose are accepted with which rights, for the library and for the program's SQL port.

#![forbid(unsafe_code)]

pub mod algorithm;
pub mod certificate;
mod configs;
mod content;
pub mod encoding;
mod pool;
mod pools;
mod rights;
mod verifiers;

pub use configs::{mutual_configs, provider};
pub use content::Content;
pub use pool::Usage;
pub use pools::{Certificates, Pools};
pub use rights::Rights;
pub use verifiers::{Accepted, AnyMember, Expected};
