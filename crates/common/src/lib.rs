//! Holds the formats and rules on which the library and the program must agree. It uses only the standard library.

#![forbid(unsafe_code)]

pub mod aliases;
pub mod directory;
pub mod marker;
pub mod secret;
