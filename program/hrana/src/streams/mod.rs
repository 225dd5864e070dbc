//! Runs requests. A *stream* is a client's view of one session, and lasts until the client closes it.

mod arguments;
mod dialect;
mod pool;
mod run;
mod texts;
mod whole;

pub(crate) use pool::Pool;
pub(crate) use run::run;
