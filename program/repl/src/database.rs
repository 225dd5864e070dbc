//! Opens the shell's database by its name, or by its path under `run`.

use std::time::{Duration, Instant};

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::reserved;
use dqlitepy_connect::{self as connect, Connection, LeaderWatch, Paths};
use dqlitepy_folder::CATALOG;

/// How long `.open` assumes that a cluster still has no catalog. Asking lists all databases, which a script that opens thousands
/// of them cannot afford each time.
const NO_CATALOG_FOR: Duration = Duration::from_secs(1);

pub struct Database {
    pub name: String,
    /// Its path if it has one, or else its name.
    pub label: String,
    /// When the cluster was found to have no catalog.
    lacked_catalog: Option<Instant>,
}

impl Database {
    /// Opens another database of the same cluster, like `open`.
    pub fn open_next(
        &self,
        connection: &Connection,
        cluster: &str,
        given: &str,
        create: bool,
    ) -> Result<(Self, Session)> {
        if self.lacked_catalog.is_some_and(|at| at.elapsed() < NO_CATALOG_FOR)
            && let Ok(session) = open_name(connection, given, create)
        {
            let (name, label) = (given.to_owned(), given.to_owned());
            return Ok((Self { name, label, ..*self }, session));
        }
        open(connection, cluster, given, create)
    }
}

/// `cluster` is the CLUSTER argument.
pub fn open(connection: &Connection, cluster: &str, given: &str, create: bool) -> Result<(Database, Session)> {
    let _watch = LeaderWatch::start(&connection.addresses);
    let names = connection.database_names()?;
    let is_name = names.iter().any(|name| name == given);
    let has_catalog = names.iter().any(|name| name == CATALOG);
    let paths = match Paths::ask(connection, &names) {
        // A damaged catalog must not lock anybody out.
        Err(_) if is_name => Paths::default(),
        paths => paths?,
    };
    let opened = |name: &str, session| {
        (
            Database {
                name: name.to_owned(),
                label: paths.label(name),
                lacked_catalog: (!has_catalog).then(Instant::now),
            },
            session,
        )
    };
    if let Some(name) = paths.find(given, cluster) {
        // A database of this very name comes first, so that scripts keep their meaning. "./" selects the path.
        let named = is_name.then(|| connect::open(connection, given, true)).transpose()?;
        return Ok(match named {
            Some(session) if connect::exists(&session)? => opened(given, session),
            _ => opened(name, connect::open(connection, name, true)?),
        });
    }
    if has_catalog && !is_name && (!create || given.contains('/')) {
        let labels: Vec<_> = names
            .iter()
            .filter(|name| *name != CATALOG)
            .map(|name| paths.label(name))
            .collect();
        return Err(Failure::new(format!(
            "there is no database {given} in this cluster; there are {}. What to do: check the path. Only a program under \
             `dqlitepy run` creates databases in the folder",
            if labels.is_empty() {
                "none".to_owned()
            } else {
                labels.join(", ")
            }
        )));
    }
    Ok(opened(given, open_name(connection, given, create)?))
}

fn open_name(connection: &Connection, name: &str, create: bool) -> Result<Session> {
    let session = connect::open(connection, name, create)?;
    match reserved::refusal(name) {
        Some(refusal) if !connect::exists(&session)? => Err(Failure::new(refusal)),
        _ => Ok(session),
    }
}
