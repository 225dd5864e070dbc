//! Holds the formats and rules on which the library and the program must agree, and starts their detached threads.

#![forbid(unsafe_code)]

pub mod address;
pub mod aliases;
pub mod destination;
pub mod directory;
pub mod lease;
pub mod marker;
pub mod prometheus;
pub mod reserved;
pub mod secret;
pub mod setting;
pub mod shell;
pub mod sql;
pub mod threads;
