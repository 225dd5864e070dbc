//! The subcommands, one module each or one for a group.

pub(crate) mod backup;
pub(crate) mod certs;
pub(crate) mod cluster;
mod directory_report;
pub(crate) mod doctor;
pub(crate) mod extract;
pub(crate) mod marker;
pub(crate) mod recover;
pub(crate) mod rows;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod serve;
