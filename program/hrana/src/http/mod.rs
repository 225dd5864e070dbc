//! Accepts connections, and answers or forwards their requests.

mod body;
mod connections;
mod exchange;
mod forward;
mod listen;
mod routes;

pub(crate) use connections::Connections;
pub(crate) use exchange::Backend;
pub(crate) use listen::accept;
pub(crate) use routes::Front;
