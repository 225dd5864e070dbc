//! `dqlitepy folder`: lists the databases of `dqlitepy run`, brings deleted ones back, purges them, and exports all.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use dqlitepy::Node;
use serde_json::json;

use super::catalog::Catalog;
use super::export;
use super::record::{Record, data_directory, utf8};
use super::rule::is_relative;
use crate::commands::serve::ServerOptions;
use crate::connect::{self, Confirm, Connect};
use crate::failure::{Failure, Result};
use crate::report;
use crate::terminal::confirm;

const TIMEOUT_MS: u32 = 30_000;

#[derive(Debug, Subcommand)]
pub(crate) enum FolderCommand {
    /// List the paths with their databases in the cluster, and the deleted ones that can be brought back
    List {
        #[command(flatten)]
        place: Place,
        /// Write JSON
        #[arg(long)]
        json: bool,
    },
    /// Bring a deleted or replaced database back, on all hosts
    Undelete {
        #[command(flatten)]
        place: Place,
        /// Its former path, for the last one that was deleted there, or its database as `folder list` shows it
        path: String,
        /// Give it this path in the folder [default: the former one]
        #[arg(long = "as", value_name = "PATH")]
        new_path: Option<String>,
    },
    /// Remove all deleted databases for good, and free their memory
    Purge {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Turn this host's folder back into plain SQLite files. Stop `dqlitepy run` on all hosts first
    Export {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        node: Box<ServerOptions>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Place {
    /// The data directory of `dqlitepy run`, or a folder that has the default one
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

impl FolderCommand {
    /// Whether the command runs a node, and handles signals itself.
    pub(crate) fn is_service(&self) -> bool {
        matches!(self, Self::Export { .. })
    }

    pub(crate) fn run(&self) -> Result<i32> {
        match self {
            Self::List { place, json } => place.with_catalog(|catalog, _| list(catalog, *json)),
            Self::Undelete { place, path, new_path } => {
                place.with_catalog(|catalog, root| undelete(catalog, root, path, new_path.as_deref()))
            }
            Self::Purge { place, confirm } => place.with_catalog(|catalog, _| purge(catalog, confirm.yes)),
            Self::Export { place, node } => export::export(&data_directory(&place.dir), node),
        }
    }
}

impl Place {
    /// Calls `body` with the catalog and the folder. Runs the node meanwhile if it is stopped and the only member.
    fn with_catalog(&self, body: impl FnOnce(&Catalog, &Path) -> Result<()>) -> Result<i32> {
        let directory = data_directory(&self.dir);
        let (root, name) = (Record::read(&directory)?.folder, utf8(&directory)?);
        let is_stopped = dqlitepy::inspect_directory(&directory)?["running"] != true;
        let node = match &dqlitepy::directory_addresses(&directory)?[..] {
            [address] if is_stopped => Some(Arc::new(Node::start(
                dqlitepy::generate_node_id(address)?,
                address,
                name,
            )?)),
            _ => None,
        };
        let addresses = connect::prepare(name, &Connect::default())?;
        let catalog = Catalog::open(
            Box::new(move |name| connect::session(&addresses, name, TIMEOUT_MS)),
            false,
        );
        let done = catalog.and_then(|catalog| body(&catalog, &root));
        node.map(|node| node.shut_down()).transpose()?;
        done.map(|()| 0)
    }
}

fn list(catalog: &Catalog, as_json: bool) -> Result<()> {
    let live = catalog.live()?.into_iter().map(|(path, name)| (path, name, None));
    let all = live.chain(
        catalog
            .deleted()?
            .into_iter()
            .map(|it| (it.path, it.name, Some(it.time))),
    );
    if as_json {
        let entries = all.map(|(path, name, deleted)| json!({"path": path, "database": name, "deleted": deleted}));
        return report::json(&json!({"databases": entries.collect::<Vec<_>>()}));
    }
    let rows: Vec<_> = all
        .map(|(path, name, deleted)| vec![path, name, deleted.unwrap_or_default()])
        .collect();
    report::table(&["path", "database", "deleted"], &rows)
}

fn undelete(catalog: &Catalog, root: &Path, wanted: &str, new_path: Option<&str>) -> Result<()> {
    let relative = |path: &str| {
        // From outside the folder, `data/app.db` is what the shell completes. Other relative paths begin at the folder.
        let here = env::current_dir().ok().filter(|here| !here.starts_with(root));
        let full = here.unwrap_or_default().join(path);
        let inside = full.strip_prefix(root).ok().and_then(Path::to_str).unwrap_or(path);
        let inside = Some(inside.to_owned()).filter(|it| is_relative(it));
        inside.ok_or_else(|| Failure::new(format!("{path} is no path below {}", root.display())))
    };
    let all = catalog.deleted()?;
    let is_listed = all.iter().any(|it| it.path == wanted);
    let wanted = if is_listed {
        wanted.to_owned()
    } else {
        relative(wanted)?
    };
    let deleted = all.into_iter().find(|it| it.path == wanted || it.name == wanted);
    let deleted = deleted.ok_or_else(|| {
        Failure::new(format!(
            "no deleted database is {wanted}. What to do: see `dqlitepy folder list`"
        ))
    })?;
    let path = new_path.map_or(Ok(deleted.path), relative)?;
    // A stale placeholder of a stopped host is no obstacle.
    let is_taken = root
        .join(&path)
        .symlink_metadata()
        .is_ok_and(|it| it.len() != super::protocol::PLACEHOLDER_SIZE);
    if is_taken || !catalog.undelete(&deleted.name, &path)? {
        return Err(Failure::new(format!(
            "{path} is in use. What to do: choose another path with --as, or move that file first"
        )));
    }
    report::line(&format!("{path} is back, as it was at {}.", deleted.time))
}

fn purge(catalog: &Catalog, yes: bool) -> Result<()> {
    let deleted = catalog.deleted()?;
    if !deleted.is_empty() {
        confirm(
            &format!(
                "{} deleted databases will be removed. Only a backup can bring them back.",
                deleted.len()
            ),
            yes,
        )?;
    }
    for database in &deleted {
        catalog.purge_named(&database.name)?;
    }
    report::line(&format!("{} deleted databases were removed.", deleted.len()))
}
