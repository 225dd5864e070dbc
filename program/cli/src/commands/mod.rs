//! The subcommands that have no crate of their own.

pub(crate) mod backup;
pub(crate) mod certs;
mod directory_copy;
mod directory_report;
pub(crate) mod doctor;
pub(crate) mod extract;
pub(crate) mod marker;
pub(crate) mod recover;
pub(crate) mod relocate;
pub(crate) mod secret;
