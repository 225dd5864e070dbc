//! `dqlitepy folder`: lists the databases of `dqlitepy run`, brings deleted ones back, purges them, and exports all.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use dqlitepy::Node;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::confirm;
use dqlitepy_connect::{self as connect, Confirm, Connect};
use dqlitepy_folder::{Catalog, Listed, Record, Rule, data_directory, list_served, undelete, utf8};
use dqlitepy_serve::{Server, ServerOptions, forward_log};
use serde_json::json;

use super::files;
use super::reporter::Reporter;
use super::supervisor::Supervisor;

const TIMEOUT_MS: u32 = 30_000;

#[derive(Debug, Subcommand)]
pub enum FolderCommand {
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
pub struct Place {
    /// The data directory of `dqlitepy run`, or a folder that has the default one
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

impl FolderCommand {
    /// Whether the command runs a node, and handles signals itself.
    pub fn is_service(&self) -> bool {
        matches!(self, Self::Export { .. })
    }

    pub fn run(&self) -> Result<i32> {
        match self {
            Self::List { place, json } => match list_served(&Record::read(&data_directory(&place.dir))?) {
                Some(all) => list(all, *json).map(|()| 0),
                None => place.with_catalog(|catalog, _| list(dqlitepy_folder::list(catalog)?, *json)),
            },
            Self::Undelete { place, path, new_path } => place.with_catalog(|catalog, root| {
                let back = undelete(catalog, root, path, new_path.as_deref())?;
                report::line(&format!("{} is back, as it was at {}.", back.path, back.time))
            }),
            Self::Purge { place, confirm } => place.with_catalog(|catalog, _| purge(catalog, confirm.yes)),
            Self::Export { place, node } => export(&data_directory(&place.dir), node),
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
            [address] if is_stopped => {
                let node = Node::new(dqlitepy::generate_node_id(address)?, address, name, &[])?;
                node.set_shared(false)?;
                node.set_option("require_tls", "maintenance")?;
                node.launch()?;
                Some(Arc::new(node))
            }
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

fn list(all: Vec<Listed>, as_json: bool) -> Result<()> {
    if as_json {
        let entry = |[path, name, time]: Listed| json!({"path": path, "database": name, "deleted": (!time.is_empty()).then_some(time)});
        return report::json(&json!({"databases": all.into_iter().map(entry).collect::<Vec<_>>()}));
    }
    let rows: Vec<_> = all.into_iter().map(Vec::from).collect();
    report::table(&["path", "database", "deleted"], &rows)
}

fn export(directory: &Path, options: &ServerOptions) -> Result<i32> {
    let root = Record::read(directory)?.folder;
    if dqlitepy::inspect_directory(directory)?["running"] == true {
        return Err(Failure::new(format!(
            "the node in {} runs, so a program may still write. What to do: stop `dqlitepy run` on all hosts",
            directory.display()
        )));
    }
    let mut server = Server::new(utf8(directory)?, options)?;
    if options.require_tls.is_none() {
        server.node.set_option("require_tls", "maintenance")?;
    }
    let service = Arc::clone(&server.service);
    let _signals = Supervisor::new(false, move || service.begin_stopping())?;
    forward_log(|| {})?;
    if dqlitepy::directory_addresses(directory)?.len() > 1 {
        log::info!("this needs a majority of the members: run `dqlitepy serve DIR` on the other hosts meanwhile");
    }
    let exported = server.start().and_then(|is_started| match is_started {
        true => {
            let (reporter, rule) = (Reporter::new(&server.service, || {}), Rule::new(&root, directory, &[])?);
            let databases = dqlitepy_folder::export(&*reporter, &server.node, &rule)?;
            files::export(reporter, &server, &rule, options, &databases)
        }
        false => Err(Failure::interrupted()),
    });
    server.stop()?;
    exported?;
    report::line(&format!(
        "{} has plain SQLite files again. Start your program without `dqlitepy run`, and on this host only. The cluster in {} \
         still has the databases as they are now; move that directory away before you use `dqlitepy run` again.",
        root.display(),
        directory.display()
    ))?;
    Ok(0)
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
