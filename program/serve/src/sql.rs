//! Connects SQL over HTTP to the node of `serve`, its note and its metrics.

use std::sync::Arc;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_hrana::{SqlPort, SqlServer};

use super::http_places::{HttpPlaces, reached_at};
use super::options::{Serve, listening_address};
use super::server::Server;
use super::status::Figures;

pub(super) fn check(options: &Serve) -> Result<()> {
    if options.sql.sql.is_some() && !options.node.extension.is_empty() && !options.node.reader_extensions {
        return Err(Failure::new(
            "with --sql, every token could call the functions of --extension, which may reach beyond its database. What to do: \
             allow that with --reader-extensions on each member",
        ));
    }
    options.sql.check()
}

pub(super) fn bind(options: &Serve, server: &Server<'_>) -> Result<Option<SqlPort>> {
    let Some(given) = &options.sql.sql else { return Ok(None) };
    let Ok(address) = listening_address(given);
    let address = HttpPlaces::new(&address, None).pages;
    let node = reached_at(&server.address, options.node.bind.as_deref().unwrap_or(&server.address));
    SqlPort::bind(&options.sql, &address, &options.directory, node).map(Some)
}

pub(super) fn listen(port: SqlPort, options: &Serve, server: &Server<'_>) -> Result<Arc<SqlServer>> {
    let memory_limit = Figures::of(&server.node)
        .value("memory_limit_bytes")
        .map_or(usize::MAX, |bytes| bytes as usize);
    server
        .service
        .edit_note(|note| note.sql = Some(port.address_for_members.clone()));
    let sql = Arc::new(port.listen(&server.node, &options.directory, memory_limit)?);
    let (measured, noted) = (Arc::clone(&sql), Arc::clone(&sql));
    server.service.add_metrics(move || measured.metrics());
    server.service.add_note_source(move |note| {
        note.sql_state = Some(noted.state());
        note.set_start_problem(noted.start_problem().as_deref());
    });
    Ok(sql)
}

pub(super) fn stop(sql: &SqlServer, server: &Server<'_>) {
    sql.drain();
    // Otherwise the other members would report the closed port as a fault.
    server.service.edit_note(|note| note.sql = None);
    sql.close();
}
