//! `dqlitepy serve`: runs a node as a service.

#![deny(unsafe_code)]

mod backup;
mod events;
mod extensions;
mod http;
mod http_places;
mod manager;
mod note;
mod observer;
mod options;
mod record;
mod secret;
mod server;
mod service;
mod sql;
mod status;

use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::report_error;

pub use events::forward_log;
pub use http_places::HttpPlaces;
pub use observer::serve_status;
pub use options::{Serve, ServerOptions, StorageMode, listening_address};
pub use server::Server;
pub use service::{Service, lock};
pub use status::has_database;

/// The exit code after which a restart does not help.
pub const NEEDS_OPERATOR: i32 = 78;
/// The exit code of a requested stop whose last commits may be in no backup. `run` has the same.
const UNSTORED: i32 = 70;

/// How often the node's state is checked, in case the log has dropped the message about its failure.
const CHECK: Duration = Duration::from_secs(10);

/// Runs a node until a signal ends it, or until it fails.
pub fn serve(options: &Serve) -> Result<i32> {
    sql::check(options)?;
    if options.node.service {
        record::check_unused(options.directory.as_ref())?;
    }
    let mut server = Server::new(&options.directory, &options.node)?;
    let events = events::listen(Arc::clone(&server.service))?;
    let mut port = None;
    let mut start = |runs: &dyn Fn()| server.start_with(|server| sql::bind(options, server).map(|it| port = it), runs);
    let started = match options.node.service {
        true => record::around(options.directory.as_ref(), start),
        false => start(&|| ()),
    };
    let is_started = match started {
        Err(failure) if server.forbids_restart(&failure) => {
            report_error(&failure.message);
            return Ok(NEEDS_OPERATOR);
        }
        started => started?,
    };
    if is_started {
        let sql = port.map(|port| sql::listen(port, options, &server)).transpose()?;
        server.announce()?;
        while !server.service.is_stopping() {
            let _ = events.recv_timeout(CHECK);
        }
        if let Some(sql) = sql.filter(|_| server.service.failure().is_none()) {
            sql::stop(&sql, &server);
        }
    }
    let stored = match server.service.failure() {
        None => server.finish_backup_soon(),
        Some(_) => Ok(()),
    };
    if let Err(failure) = &stored {
        report_error(&failure.message);
    }
    server.stop().map(|code| if stored.is_ok() { code } else { UNSTORED })
}
