//! Finds the folder of `dqlitepy run` in a running cluster, and restores databases to its paths.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use dqlitepy_backup::cluster::databases::{self, ask_leader, has_content};
use dqlitepy_backup::restore::plan::{Choice, Plan};
use dqlitepy_backup::temporary::TemporaryFile;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::{self as connect, Connection};
use dqlitepy_folder::protocol::{DEFAULT_DIRECTORY, PLACEHOLDER_SIZE};
use dqlitepy_folder::{CATALOG, Catalog, Record, data_directory};

use crate::setup::User;

/// Stands in the catalog in place of the host that imports a database.
const IMPORTER: &str = "dqlitepy restore";

/// Opens the cluster's catalog, if it has one.
pub(super) fn open(connection: &Connection) -> Result<Option<Catalog>> {
    let listed = ask_leader(&connection.client()?)?.unwrap_or_default();
    if !listed
        .iter()
        .any(|database| database.name == CATALOG && database.has_tables())
    {
        return Ok(None);
    }
    let connection = connection.clone().into();
    let opener = move |name: &str| databases::open(&connection, name);
    Ok(Some(Catalog::open(Box::new(opener), false)?))
}

/// Returns the path of each database by its name. Names work without it, so a failure gives an empty map.
pub(super) fn paths(connection: &Connection) -> BTreeMap<String, String> {
    let live = open(connection).ok().flatten().and_then(|catalog| catalog.live().ok());
    live.into_iter().flatten().map(|(path, name)| (name, path)).collect()
}

/// Returns the database at the path `given`, unless a database with content has that name.
pub(super) fn name_of(connection: &Connection, given: &str) -> String {
    let is_name = match connect::open(connection, given, true) {
        Ok(session) => has_content(&session).unwrap_or(true),
        Err(failure) => failure.is_unanswered(),
    };
    let found = (!is_name).then(|| paths(connection).into_iter().find(|(_, path)| path == given));
    found.flatten().map_or_else(|| given.to_owned(), |(name, _)| name)
}

/// Leaves out of a restore of the whole store what a cluster with its own catalog cannot use: the stored catalog, whose
/// id the placeholders may not have, and the databases that it lists as deleted.
pub(super) fn leave_out_catalog(plan: &mut Plan) {
    if let Some(paths) = &plan.paths {
        let is_of_folder = |name: &String| name == CATALOG || paths.of_database.contains_key(name);
        plan.choices
            .retain(|choice| choice.path.is_some() || !is_of_folder(&choice.database));
    }
}

/// Refuses a new path that `run` keeps for itself. If `cluster`, the CLUSTER argument, leads to the folder on this host, it
/// also refuses the path of another file.
pub(super) fn check_new_path(path: &str, cluster: &str) -> Result<()> {
    let refuse = |why: &str| {
        Err(Failure::new(format!(
            "nothing was restored: {path} {why}. What to do: choose another path with --as"
        )))
    };
    if path.ends_with(".original") || path.split('/').any(|name| name.starts_with(DEFAULT_DIRECTORY)) {
        return refuse("is reserved for the files of `dqlitepy run`");
    }
    let directory = data_directory(Path::new(cluster));
    let Ok(record) = Record::read(&directory) else {
        return Ok(());
    };
    let file = record.folder.join(path);
    if directory.canonicalize().is_ok_and(|own| file.starts_with(own)) {
        return refuse("is in the data directory");
    }
    match file.symlink_metadata() {
        // The placeholder of a database that was just deleted is no obstacle.
        Ok(found) if !found.is_file() || found.len() != PLACEHOLDER_SIZE => refuse("is in use"),
        // Root cannot look into another user's mount.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && rustix::process::geteuid().is_root() => {
            match User::find(&record.user.to_string())?.passes(
                r#"LC_ALL=C stat "$1" 2>&1 | grep -q 'No such file or directory$'"#,
                &file,
            ) {
                true => Ok(()),
                false => refuse("is in use"),
            }
        }
        Err(error) if error.kind() != ErrorKind::NotFound => refuse(&format!("cannot be used: {error}")),
        _ => Ok(()),
    }
}

/// Where one state goes.
pub(super) enum Destination<'a> {
    Database {
        name: String,
        label: String,
    },
    /// A path that has no database yet.
    NewPath(&'a Catalog, String),
}

impl<'a> Destination<'a> {
    /// A path keeps its present database, so that programs which have it open see the restored content.
    pub(super) fn of(choice: &Choice, new_name: Option<&String>, catalog: Option<&'a Catalog>) -> Result<Self> {
        let (Some(catalog), Some(path)) = (catalog, &choice.path) else {
            let name = new_name.unwrap_or(&choice.target).clone();
            return Ok(Self::Database {
                label: name.clone(),
                name,
            });
        };
        let path = new_name.unwrap_or(path).clone();
        if path.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err(Failure::new(format!("{path} is no path below the folder")));
        }
        Ok(match catalog.find(&path)? {
            Some(name) => Self::Database { name, label: path },
            None => Self::NewPath(catalog, path),
        })
    }

    pub(super) fn label(&self) -> &str {
        let (Self::Database { label, .. } | Self::NewPath(_, label)) = self;
        label
    }

    pub(super) fn has_content(&self, connection: &Connection) -> Result<bool> {
        match self {
            Self::Database { name, .. } => has_content(&connect::open(connection, name, true)?),
            Self::NewPath(..) => Ok(false),
        }
    }

    pub(super) fn describe(&self, connection: &Connection) -> Result<String> {
        Ok(match self {
            Self::Database { label, .. } if self.has_content(connection)? => {
                format!(
                    "in place of the cluster's {label}, of which a copy is kept in the working directory. This discards \
                     all later writes and schema changes"
                )
            }
            Self::Database { label, .. } => format!("as the new database {label}"),
            Self::NewPath(_, path) => format!(
                "as the new database {path}; a host that has another file there keeps it with the ending .original"
            ),
        })
    }

    /// Fails if `fill` could not write its safety copy, which would end a restore between two databases.
    pub(super) fn check_safety_copy(&self, connection: &Connection) -> Result<()> {
        if let Self::Database { name, .. } = self
            && let Err(failure) = TemporaryFile::beside(&connect::copy_name(name))
            && self.has_content(connection)?
        {
            return Err(Failure::new(format!(
                "nothing was restored, because safety copies go to the working directory: {failure}"
            )));
        }
        Ok(())
    }

    /// Puts a SQLite file in place, and returns the name of the safety copy, if one was needed.
    pub(super) fn fill(&self, connection: &Connection, file: &str) -> Result<Option<String>> {
        match self {
            Self::Database { name, .. } => connect::replace(connection, name, file),
            Self::NewPath(catalog, path) => {
                // An interrupted restore may have left one.
                catalog.abandon_imports(&format!("{IMPORTER} of {path}"))?;
                let name = catalog.begin_import(path, &format!("{IMPORTER} of {path}"))?;
                connect::replace(connection, &name, file)?;
                catalog.finish_import(&name, path, None, true)?;
                Ok(None)
            }
        }
    }
}
