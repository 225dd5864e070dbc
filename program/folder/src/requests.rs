//! Takes a request through the state machine. Databases are copied without the folder's lock, so that other requests continue.

use std::cell::{OnceCell, RefCell};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result};

use crate::catalog::{Commit, Database, Uploaded};
use crate::folder::Folder;
use crate::host::lock;
use crate::machine::{Outcome, Place, Reason, Request};
use crate::plain::{self, COPY_STEP};
use crate::refusal::{Answer, Refusal};
use crate::steps::{Decided, ROUNDS, Task};
use crate::{journal, protocol, tail};

/// Whoever makes a request, and does the steps that need the program's files or rights.
pub(crate) trait Caller {
    /// Copies the request's SQLite file to `copy`, and returns the stamp and the mode of the original.
    fn upload(&mut self, _copy: &Path) -> Answer<(String, u32)> {
        Err(protocol::unexpected().into())
    }

    /// Stores a database that leaves the folder. The next `call` gives it its name.
    fn download(&mut self, _file: File) -> Answer<()> {
        Err(protocol::unexpected().into())
    }

    /// Deletes or renames the file.
    fn call(&mut self) -> Answer<()> {
        Err(protocol::unexpected().into())
    }
}

/// The caller of a request about the file at this path.
pub(crate) struct Local<'a>(pub(crate) &'a Path);

impl Caller for Local<'_> {
    fn upload(&mut self, copy: &Path) -> Answer<(String, u32)> {
        let stamp = plain::stamp(self.0);
        plain::copy_parts(self.0, copy)?;
        Ok((stamp, fs::metadata(self.0)?.mode()))
    }
}

pub(crate) enum Reply {
    Pass,
    Done,
    Database(Box<Database>),
}

/// Performs a request that concerns only the file at its path.
pub(crate) fn perform_at(folder: &Folder, request: Request, path: &str) -> Answer<Reply> {
    perform(
        folder,
        &mut Task::new(request, path),
        &mut Local(&folder.rule.path(path)),
    )
}

pub(crate) fn perform(folder: &Folder, task: &mut Task<'_>, caller: &mut dyn Caller) -> Answer<Reply> {
    let Some(path) = task.paths[1].or(task.paths[0]) else {
        return Ok(Reply::Pass);
    };
    // The most frequent case needs no lock.
    if matches!(task.request, Request::Open { .. } | Request::Look | Request::Write)
        && folder.placed(path).is_some()
        && let Some(database) = folder
            .catalog
            .entry(path)?
            .filter(|it| it.digest.is_none() && folder.shows(path, &it.name))
    {
        return Ok(Reply::Database(database.into()));
    }
    let (mut importing, mut is_behind) = (None, !folder.is_starting());
    let mut rounds = || {
        for _ in 0..ROUNDS {
            if is_behind {
                folder.catch_up()?;
            }
            let mut change = folder.change();
            let Decided {
                outcome,
                state,
                database,
            } = change.advance(task, &mut || caller.call())?;
            if outcome == Outcome::Done {
                // The request has succeeded. If this fails, the log has these paths repaired later.
                let _ = task.paths.iter().flatten().try_for_each(|path| change.repair(path));
            }
            drop(change);
            let entry = state
                .target
                .as_ref()
                .or(state.place.as_ref())
                .and_then(|it| it.entry.as_ref());
            let needs_database = matches!(task.request, Request::Open { .. })
                || entry.is_some_and(|it| it.is_used || it.is_installed || !it.follows_file);
            match (outcome, state.place.zip(database)) {
                (Outcome::Again, _) => is_behind = true,
                // The import that was waited for may have been of the same file.
                (Outcome::Upload, _) if importing.is_none() => importing = Some(lock(&folder.importing)),
                (Outcome::Upload, _) => task.uploaded = Some(upload(folder, path, caller, needs_database)?),
                (Outcome::MoveOut, Some((place, database))) => {
                    if move_out(folder, &place, &database.name, caller)? {
                        return Ok(Reply::Done);
                    }
                }
                (Outcome::Database, Some((_, database))) => return Ok(Reply::Database(database.into())),
                (Outcome::Done, _) => return Ok(Reply::Done),
                (Outcome::Pass | Outcome::Database | Outcome::MoveOut, _) => return Ok(Reply::Pass),
                (Outcome::Refuse(reason), _) => {
                    let mut refusal = Refusal::of(reason, &folder.display(path));
                    if let (Reason::Rejected, Some(Err(cause))) = (reason, &task.uploaded) {
                        refusal.error.message += &format!(
                            ": {cause}. What to do: check the file with `sqlite3 FILE 'PRAGMA quick_check'`, or keep it local with --except"
                        );
                    }
                    return Err(refusal);
                }
            }
        }
        Err(Refusal::restless())
    };
    let reply = rounds();
    if let (Ok(_), Some(Err(cause))) = (&reply, &task.uploaded) {
        folder.alarms.warn(format!(
            "the new file {} is NOT replicated as a database: {cause}",
            folder.display(path)
        ));
    }
    // Otherwise the next import or start does it.
    if importing.is_some() && !folder.host.is_stopping() && !reply.as_ref().is_err_and(|it| it.error.is_transient()) {
        let _ = folder.catalog.abandon_imports(&folder.address);
    }
    reply
}

/// Fills a new database from the caller's file. The inner error says why the file is rejected. `needs_database` is true
/// if SQLite opens the file, or if the file replaces a database.
fn upload(folder: &Folder, path: &str, caller: &mut dyn Caller, needs_database: bool) -> Answer<Result<Uploaded>> {
    let scratch = plain::scratch(&folder.rule.directory)?;
    let copy = scratch.path().join("copy");
    let (stamp, mode) = caller.upload(&copy)?;
    let fill = || -> Result<Uploaded> {
        let hash = plain::hash(&copy)?;
        let tail = tail::start(&copy).filter(|_| folder.files.matches(path.as_ref()));
        let was_hot =
            journal::roll_back(&copy).map_err(|error| Failure::new(format!("rolling its journal back: {error}")))?;
        let size = plain::complete_size(&copy, was_hot)?;
        match tail {
            Some(start) if needs_database => tail::keep(&copy, start, &folder.rule.path(path), &hash, mode)
                .map_err(|error| Failure::new(format!("keeping the bytes after its last page: {error}")))?,
            Some(_) => return Err(Failure::new("it has bytes after its last page")),
            None => {}
        }
        log::info!("importing {} ({})", folder.display(path), indicatif::BinaryBytes(size));
        let name = folder.catalog.begin_import(path, &folder.address)?;
        let session = folder.catalog.session(&name)?;
        session.set_timeout(COPY_STEP)?;
        if size > 0 {
            session.restore_with(&copy, dqlitepy::RestoreMode::IntoEmpty, |_, _| {
                !folder.host.is_stopping()
            })?;
        }
        let (version, digest) = (session.database_version()?, plain::digest(&session)?);
        folder.change().note_verified(&name, version);
        Ok(Uploaded {
            name,
            digest,
            stamp,
            hash,
            mode: mode & 0o777,
            is_installed: folder.is_starting(),
        })
    };
    match fill() {
        Err(error) if error.is_transient() || folder.host.is_stopping() => Err(error.into()),
        filled => Ok(filled),
    }
}

/// Has the caller store a database as a plain file, and deletes the database. Returns false if another host came first.
fn move_out(folder: &Folder, place: &Place, name: &str, caller: &mut dyn Caller) -> Answer<bool> {
    let (session, caller) = (folder.catalog.session(name)?, RefCell::new(caller));
    let send = || {
        let scratch = plain::scratch(&folder.rule.directory)?;
        let dump = scratch.path().join("dump");
        session.dump(&dump)?;
        caller.borrow_mut().download(File::open(&dump)?)
    };
    let version = session.database_version()?;
    session.set_timeout(COPY_STEP)?;
    send()?;
    // The file gets its name inside the transaction. So only one host moves the database, and a crash leaves both, never neither.
    let (edits, called) = (place.deletion(), OnceCell::new());
    let commit = Commit {
        edits: &edits,
        places: vec![place],
        seen: i64::MAX,
        uploaded: None,
        mode: None,
        access: None,
        is_copy: false,
    };
    let receipt = folder
        .catalog
        .commit(&commit, || called.get_or_init(|| caller.borrow_mut().call()).is_ok())?;
    called.into_inner().transpose()?;
    let Some(receipt) = receipt else {
        return Ok(false);
    };
    // The leader refuses commits from now on, so a second copy has all of them.
    if session.database_version().ok() != Some(version) {
        send()
            .and_then(|()| caller.borrow_mut().call())
            .inspect_err(|_| drop(folder.catalog.revert(&receipt)))?;
    }
    folder.log_deletion(&place.path);
    let _ = folder.change().repair(&place.path);
    Ok(true)
}

/// Imports the file at this path if it is a new or changed SQLite file. Fails only if the cluster does.
pub(crate) fn import(folder: &Folder, path: &str) -> Result<()> {
    if folder.alarms.reason_to_stop().is_some()
        || !folder.covers(path)
        || !(folder.knows(path) || plain::is_sqlite(&folder.rule.path(path)))
    {
        return Ok(());
    }
    // First, so that a change of the fence cannot miss it.
    if !lock(&folder.fence).is_empty() {
        lock(&folder.postponed).insert(path.to_owned());
    }
    if folder.is_waiting() {
        folder.change().repair(path)?;
        if folder.knows(path) || !plain::is_sqlite(&folder.rule.path(path)) {
            lock(&folder.postponed).remove(path);
        } else {
            log::warn!(
                "{path} is imported when this host becomes active, and is NOT replicated as a database until then"
            );
        }
        return Ok(());
    }
    match perform_at(folder, Request::Import, path) {
        Err(Refusal { error, .. }) if error.is_transient() => return Err(error),
        Err(Refusal { error, .. }) => folder
            .alarms
            .warn(format!("{path} is NOT replicated as a database: {error}")),
        Ok(_) => drop(lock(&folder.postponed).remove(path)),
    }
    Ok(())
}
