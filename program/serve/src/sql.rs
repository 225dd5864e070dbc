//! Connects SQL over HTTP to the node of `serve`, its note and its metrics.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_hrana::SqlServer;

use super::http_places::HttpPlaces;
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

pub(super) fn listen(options: &Serve, server: &Server<'_>) -> Result<Option<SqlServer>> {
    let Some(given) = &options.sql.sql else { return Ok(None) };
    let Ok(address) = listening_address(given);
    let address = HttpPlaces::new(&address, None).pages;
    let sql = SqlServer::listen(&options.sql, &address, &options.directory, &server.address)?;
    server.service.add_metrics(sql.metrics());
    server
        .service
        .edit_note(|note| note.sql = Some(sql.address_for_members.clone()));
    Ok(Some(sql))
}

pub(super) fn open(sql: &SqlServer, server: &Server<'_>) -> Result<()> {
    let memory_limit = Figures::of(&server.node).value("memory_limit_bytes");
    sql.open(&server.node, memory_limit.map(|bytes| bytes as usize))
}
