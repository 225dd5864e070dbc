//! Implements what the handles of sessions, statements and rows refer to.

pub(super) mod bound_statement;
pub(super) mod prepared_statement;
pub(super) mod rows;
pub(super) mod script;
pub(super) mod session;
