//! Replaces this host's placeholders with plain SQLite files. The cluster keeps its databases.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use dqlitepy::Node;
use dqlitepy_base::failure::{Failure, Result, file_failed};

use crate::first_start::open_catalog;
use crate::host::{Event, Host};
use crate::machine::File as Found;
use crate::placeholder;
use crate::plain::{self, COPY_STEP};
use crate::rule::{Rule, is_relative, with_suffix};

/// Writes all databases under temporary names first, so that a failure leaves the folder as it was. Returns their paths.
pub fn export(host: &dyn Host, node: &Arc<Node>, rule: &Rule) -> Result<Vec<String>> {
    let root = &rule.root;
    let catalog = open_catalog(host, node, false)?;
    let (live, mut dumps) = (catalog.live()?, Vec::new());
    for (relative, database) in live.iter().filter(|(relative, _)| is_relative(relative)) {
        let path = root.join(relative);
        let Some(entry) = catalog.entry(relative)? else {
            continue;
        };
        let session = catalog.session(database)?;
        let version = session.database_version()?;
        match placeholder::examine(&path, relative, &catalog.id).map_err(file_failed(&path))? {
            // The file that was imported, while its database may have changed on another host.
            Found::Sqlite if entry.source.map(|source| source.hash) == Some(plain::hash(&path)?) => {
                if entry.digest == Some(plain::digest(&session)?) {
                    continue;
                }
                plain::keep(&path)?;
                let draft = placeholder::draft(root, relative, &catalog.id, None).map_err(file_failed(&path))?;
                draft.persist(&path).map_err(|error| file_failed(&path)(error.error))?;
                plain::remove_parts(&path, true)?;
            }
            Found::Sqlite => {
                log::warn!("{} is a plain file already, and was NOT replaced", path.display());
                continue;
            }
            Found::Other { .. } | Found::Directory | Found::Obstacle => {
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
        let draft = placeholder::draft(root, relative, &catalog.id, entry.mode).map_err(file_failed(&path))?;
        let (model, draft) = (
            fs::metadata(&draft).map_err(file_failed(&path))?,
            draft.into_temp_path(),
        );
        session.set_timeout(COPY_STEP)?;
        session.dump_with(&draft, |_, _| !host.is_stopping())?;
        File::open(&draft)
            .and_then(|file| placeholder::imitate(&file, &model, model.mode()))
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
        host.report(Event::Exported(&path));
    }
    remove_stale(rule, &catalog.id)?;
    Ok(live.into_keys().collect())
}

/// Removes the placeholders of databases that were deleted while this host was stopped.
fn remove_stale(rule: &Rule, catalog: &str) -> Result<()> {
    let mut stale = Vec::new();
    rule.walk("", &mut |relative, _| stale.push(relative.to_owned()));
    for relative in stale {
        let path = rule.path(&relative);
        if placeholder::examine(&path, &relative, catalog).is_ok_and(|found| found == Found::Outdated) {
            fs::remove_file(&path).map_err(file_failed(&path))?;
        }
    }
    Ok(())
}
