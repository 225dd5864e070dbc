//! Implements the objects behind session, statement and result handles.

mod batch;
pub(super) mod bound_statement;
mod feed;
mod first_parts;
mod numbered;
pub(super) mod prepared_statement;
pub(super) mod request;
pub(super) mod rows;
pub(super) mod script;
pub(super) mod session;
pub(super) mod watch;
mod whole;
