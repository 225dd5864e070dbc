//! `dqlitepy folder export`: replaces this host's placeholders with plain SQLite files. The cluster keeps its databases.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use super::catalog::Catalog;
use super::first_start::Waiting;
use super::placeholder::{self, Found};
use super::plain::{self, COPY_STEP};
use super::record::{Record, utf8};
use super::rule::{Rule, is_relative};
use super::supervisor::Supervisor;
use crate::commands::marker::paths::with_suffix;
use crate::commands::serve::{Server, ServerOptions, forward_log};
use crate::failure::{Failure, Result, file_failed};
use crate::report;
use crate::terminal::say;

pub(super) fn export(directory: &Path, options: &ServerOptions) -> Result<i32> {
    let root = Record::read(directory)?.folder;
    if dqlitepy::inspect_directory(directory)?["running"] == true {
        return Err(Failure::new(format!(
            "the node in {} runs, so a program may still write. What to do: stop `dqlitepy run` on all hosts",
            directory.display()
        )));
    }
    let mut server = Server::new(utf8(directory)?, options)?;
    let service = Arc::clone(&server.service);
    let _signals = Supervisor::new(false, move || service.begin_stopping())?;
    forward_log(|| {})?;
    if dqlitepy::directory_addresses(directory)?.len() > 1 {
        say(
            "info",
            "this needs a majority of the members: run `dqlitepy serve DIR` on the other hosts meanwhile",
        );
    }
    let exported = server.start().and_then(|is_started| match is_started {
        true => replace_all(&server, &Rule::new(&root, directory, &[])?),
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

/// Writes all databases under temporary names first, so that a failure leaves the folder as it was.
fn replace_all(server: &Server<'_>, rule: &Rule) -> Result<()> {
    let root = &rule.root;
    let catalog = Waiting::new(&server.service).until_done(|| {
        let node = Arc::clone(&server.node);
        Catalog::open(Box::new(move |name| Ok(node.open(name)?)), false)
    })?;
    let (live, mut dumps) = (catalog.live()?, Vec::new());
    for (relative, database) in live.iter().filter(|(relative, _)| is_relative(relative)) {
        let path = root.join(relative);
        match placeholder::examine(&path, relative, &catalog.id).map_err(file_failed(&path))? {
            Found::Sqlite => {
                say(
                    "warning",
                    &format!("{} is a plain file already, and was NOT replaced", path.display()),
                );
                continue;
            }
            Found::Other => {
                return Err(Failure::new(format!(
                    "{} is another file. What to do: move it away",
                    path.display()
                )));
            }
            _ => plain::remove_parts(&path, false)?,
        }
        // SQLite would apply it to the new file.
        if let Some(part) = ["-wal", "-journal"]
            .map(|it| with_suffix(&path, it))
            .iter()
            .find(|part| part.exists())
        {
            return Err(Failure::new(format!(
                "{} belongs to another database. What to do: move it away",
                part.display()
            )));
        }
        let draft = placeholder::draft(root, relative, &catalog.id, &path).map_err(file_failed(&path))?;
        let (model, draft) = (
            fs::metadata(&draft).map_err(file_failed(&path))?,
            draft.into_temp_path(),
        );
        let session = catalog.session(database)?;
        let version = session.database_version()?;
        session.set_timeout(COPY_STEP)?;
        session.dump_with(&draft, |_, _| !server.service.is_stopping())?;
        File::open(&draft)
            .and_then(|file| placeholder::imitate(&file, &model))
            .map_err(file_failed(&path))?;
        dumps.push((path, draft, database, version));
    }
    let mut is_unchanged = catalog.live()? == live;
    for (_, _, database, version) in &dumps {
        is_unchanged &= catalog.session(database)?.database_version()? == *version;
    }
    if !is_unchanged {
        return Err(Failure::new(
            "the databases have changed meanwhile, so nothing was replaced. What to do: stop the program on all hosts, and repeat this",
        ));
    }
    for (path, draft, ..) in dumps {
        let placed = draft.persist(&path).map_err(|error| error.error);
        placed
            .and_then(|()| placeholder::sync_parent(&path))
            .map_err(file_failed(&path))?;
        report::line(&format!("wrote {}", path.display()))?;
    }
    remove_stale(rule, &catalog.id)
}

/// Removes the placeholders of databases that were deleted while this host was stopped.
fn remove_stale(rule: &Rule, catalog: &str) -> Result<()> {
    let mut stale = Vec::new();
    rule.walk("", &mut |relative, _| stale.push(relative.to_owned()));
    for relative in stale {
        let path = rule.path(&relative);
        if placeholder::examine(&path, &relative, catalog).is_ok_and(|found| found == Found::Own) {
            fs::remove_file(&path).map_err(file_failed(&path))?;
        }
    }
    Ok(())
}
