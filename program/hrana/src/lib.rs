//! Serves SQL over HTTP with the JSON forms of Hrana 2 and 3, the protocol of libSQL's clients (docs/using/http.md).
//!
//! One thread handles all sockets, and each running request has a thread for its blocking calls. A module uses only those in
//! the rows below its own.
//!
//! | module | job |
//! | --- | --- |
//! | `server` | the start and the orderly stop |
//! | `http` | connections, routes, bodies, and forwarding to other members |
//! | `streams` | sessions, their pool, and the requests that run on them |
//! | `answer`, `baton` | what a client receives |
//! | `token`, `tls`, `options` | what clients and operators provide; program/hrana-requests decodes the requests |
//! | `budget`, `fault`, `limits`, `metrics` | memory, errors and numbers |

#![forbid(unsafe_code)]

mod answer;
mod baton;
mod budget;
mod fault;
mod http;
mod limits;
mod metrics;
mod options;
mod server;
mod streams;
mod tls;
mod token;

pub use options::SqlOptions;
pub use server::{SqlPort, SqlServer};
pub use token::{TokenOptions, print_token};
