//! The calls of a mount in the same process. Errors are those for the program, and their causes are logged.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::answers::Answers;
use crate::folder::Folder;
use crate::host::lock;
use crate::machine::Request;
use crate::protocol::{self, Content, Purpose};
use crate::refusal::{Answer, Refusal};
use crate::requests::{Caller, Reply, perform_at};
use crate::rule::Rule;
use crate::{directories, fence};

pub struct Direct {
    folder: Arc<Folder>,
    answers: Arc<Answers>,
    /// That of the program's instance, or "".
    fence: Mutex<String>,
}

/// Does the steps of a rename or a removal that concern the files beneath the mount.
pub trait Mover {
    /// Opens the SQLite file that gets a replicated path.
    fn source(&mut self) -> io::Result<File> {
        Err(protocol::unexpected())
    }

    /// Stores a database that gets an excepted path. The next `call` gives it its name.
    fn store(&mut self, _content: File) -> io::Result<()> {
        Err(protocol::unexpected())
    }

    fn call(&mut self) -> io::Result<()>;
}

impl<F: FnMut() -> io::Result<()>> Mover for F {
    fn call(&mut self) -> io::Result<()> {
        self()
    }
}

fn unlogged(error: io::Error) -> Refusal {
    Refusal::new(error.raw_os_error().unwrap_or(libc::EIO), "")
}

impl Caller for &mut dyn Mover {
    fn upload(&mut self, copy: &Path) -> Answer<(String, u32)> {
        let mut file = Mover::source(*self).map_err(unlogged)?;
        // A power failure must not make the file differ from its database.
        file.sync_all()?;
        let found = file.metadata()?;
        protocol::copy(&mut file, &mut File::create_new(copy)?, found.len())?;
        Ok((protocol::stamp(&file, &found), found.mode()))
    }

    fn download(&mut self, file: File) -> Answer<()> {
        Mover::store(*self, file).map_err(unlogged)
    }

    fn call(&mut self) -> Answer<()> {
        Mover::call(*self).map_err(unlogged)
    }
}

/// Collects what is written over a database. It begins as one zero byte. Dropping it finishes it too.
pub struct Overwrite {
    pub file: File,
    pub database: String,
    id: u64,
    answers: Arc<Answers>,
}

impl Overwrite {
    /// Replaces the database if the file is a complete SQLite file. Further calls do nothing.
    pub fn finish(&self) -> io::Result<()> {
        self.file.unlock()?;
        self.answers
            .replacements
            .end(&self.answers.folder, self.id)
            .map_err(io::Error::from_raw_os_error)
    }
}

impl Drop for Overwrite {
    fn drop(&mut self) {
        let _ = self.finish();
    }
}

impl Direct {
    pub(crate) fn new(answers: &Arc<Answers>) -> Self {
        Self {
            folder: Arc::clone(&answers.folder),
            answers: Arc::clone(answers),
            fence: Mutex::default(),
        }
    }

    /// Sets the fence for the databases that are opened, and the paths that are changed, from now on.
    pub fn set_fence(&self, fence: &str) {
        fence.clone_into(&mut lock(&self.fence));
    }

    fn ask<T>(&self, what: &str, path: &str, request: impl FnOnce(&Answers) -> Answer<T>) -> io::Result<T> {
        let fence = lock(&self.fence).clone();
        fence::scope(&fence, || request(&self.answers)).map_err(|refusal| {
            refusal.log(what, path);
            io::Error::from_raw_os_error(refusal.errno)
        })
    }

    /// Refuses to wait for a leader that is known to be missing, because the kernel has locked the directory for all programs.
    pub fn require_leader(&self, paths: &[PathBuf]) -> io::Result<()> {
        let is_concerned = |known: &String| paths.iter().any(|it| Path::new(known).starts_with(it));
        if self.is_cut_off()
            && let Some(path) = self.folder.known_paths().into_iter().find(is_concerned)
        {
            self.ask("changing", &path, |_| Ok(self.folder.host.leader()?))?;
        }
        Ok(())
    }

    /// Returns the name and the fences of the database that SQLite opens in an existing file, or None if that is no database.
    pub fn open(&self, path: &str) -> io::Result<Option<[String; 2]>> {
        self.ask("opening", path, |answers| {
            Ok(match answers.open(path, false, None)? {
                Reply::Database(database) => Some([database.name, fence::with_current(database.fence)]),
                Reply::Pass | Reply::Done => None,
            })
        })
    }

    /// Fails if a copy has overwritten the database that was opened at this path.
    pub fn verify(&self, path: &str, name: &str) -> dqlitepy_base::failure::Result<()> {
        match self.folder.placed(path).as_deref() == Some(name) {
            true => Ok(()),
            false => self.answers.verify(name).map_err(|refusal| refusal.error),
        }
    }

    /// Announces that a program writes a file. Returns what it has to write instead, if the path has a database.
    pub fn overwrite(&self, path: &str) -> io::Result<Option<Overwrite>> {
        self.ask("opening", path, |answers| {
            let Some(database) = answers.find(path, Purpose::Write)? else {
                return Ok(None);
            };
            let (id, file) = answers.replacements.begin(&self.folder, path, &database)?;
            Ok(Some(Overwrite {
                file,
                database,
                id,
                answers: Arc::clone(&self.answers),
            }))
        })
    }

    /// Imports a file that was written and closed.
    pub fn written(&self, path: &str, inode: u64) -> io::Result<()> {
        self.ask("writing", path, |answers| answers.written(path, inode))
    }

    pub fn remove(&self, path: &str, mut mover: &mut dyn Mover) -> io::Result<()> {
        let reply = self.ask("deleting", path, |answers| answers.remove(path, &mut mover))?;
        if matches!(reply, Reply::Pass) {
            Mover::call(mover)
        } else {
            Ok(())
        }
    }

    /// A path that is not UTF-8 is None.
    pub fn rename(
        &self,
        paths: [Option<&str>; 2],
        replaces: bool,
        content: Content,
        mut mover: &mut dyn Mover,
    ) -> io::Result<()> {
        let reply = self.ask("renaming", paths[0].unwrap_or("a file"), |answers| {
            answers.rename(paths, replaces, content, &mut mover)
        })?;
        if matches!(reply, Reply::Pass) {
            Mover::call(mover)
        } else {
            Ok(())
        }
    }

    /// Refuses a second name for a database, an exchange of names, and a truncation.
    pub fn refuse_alias(&self, path: &str) -> io::Result<()> {
        self.require_leader(&[path.into()])?;
        self.ask("changing", path, |answers| answers.alias(path))
    }

    /// Tells the other hosts that a directory was created or removed, if they have it too.
    pub fn announce_directory(&self, path: &str, exists: bool) {
        let _ = self.ask("replicating", path, |_| {
            directories::announce(&self.folder, path, exists)
        });
    }

    /// Returns whether `announce_access` has anything to do.
    pub fn has_new_access(&self, path: &str) -> bool {
        !self.is_cut_off() && self.folder.unpublished(path).is_some()
    }

    /// Replicates the new mode or owner of a database, or of a directory above one.
    pub fn announce_access(&self, path: &str) -> io::Result<()> {
        self.ask("changing", path, |answers| answers.access(path))
    }

    pub fn rule(&self) -> &Rule {
        &self.folder.rule
    }

    /// Returns whether a database at this path is replicated.
    pub fn covers(&self, path: &str) -> bool {
        self.folder.covers(path)
    }

    /// Returns whether the path has a database, with a placeholder or a source.
    pub fn knows(&self, path: &str) -> bool {
        self.folder.knows(path)
    }

    /// Does the same after the present change, which forgets a path before it removes or replaces the placeholder.
    /// Fails with `ESTALE` if a failed change has left the path's own placeholder behind.
    pub fn knows_after_change(&self, path: &str) -> io::Result<bool> {
        let change = self.folder.change();
        match self.knows(path) {
            false if change.is(path, &crate::machine::File::Outdated) => {
                Err(io::Error::from_raw_os_error(libc::ESTALE))
            }
            is_known => Ok(is_known),
        }
    }

    /// Applies the other hosts' changes, if there is a leader. The folder itself is "".
    pub fn refresh(&self, path: &str) {
        let folder = &*self.folder;
        if path.is_empty() || folder.covers(path) {
            // SQLite looks its path up ten times for each connection, partly under a mutex that stops the process's commits.
            // Other paths take no read lease, because that makes all commits wait for this host.
            if !(folder.leads_to_database(path) && folder.is_current()) {
                folder.refresh();
            }
            folder.retry(path);
        }
    }

    /// Returns the database that a reader of this path has to get, or None if the file itself is current. Needs a leader.
    pub fn database(&self, path: &str) -> io::Result<Option<String>> {
        match self.knows(path).then(|| perform_at(&self.folder, Request::Look, path)) {
            Some(Ok(Reply::Database(database))) => Ok(Some(database.name)),
            Some(Err(refusal)) => {
                self.warn(format!("opening {path}: {}", refusal.error));
                Err(io::Error::from_raw_os_error(refusal.errno))
            }
            _ => Ok(None),
        }
    }

    /// Does the same as far as this host knows.
    pub fn shown_database(&self, path: &str) -> Option<String> {
        let placed = self.folder.placed(path).filter(|_| self.folder.is_intact(path));
        placed.or_else(|| (!self.is_cut_off()).then(|| self.database(path).ok()?)?)
    }

    /// Returns the database whose placeholder is at this path.
    pub fn placed(&self, path: &str) -> Option<String> {
        self.folder.placed(path)
    }

    /// Returns the path of a database's placeholder.
    pub fn path_of(&self, database: &str) -> Option<String> {
        self.folder.path_of(database)
    }

    /// Returns whether a copy is known to have replaced the database.
    pub fn is_overwritten(&self, database: &str) -> bool {
        !self.is_cut_off() && self.folder.catalog.is_overwritten(database).unwrap_or(false)
    }

    /// Notes that the writer of a new file is no SQLite.
    pub fn expect_copy(&self, path: &str) {
        self.answers.guard.expect(path, Purpose::Create);
    }

    /// Tells `listener` the new path of each directory that another host renames. It must not wait for the folder.
    pub fn on_move(&self, listener: impl Fn(&str) + Send + Sync + 'static) {
        let _ = self.folder.on_move.set(Box::new(listener));
    }

    /// Returns whether the last attempt to reach a leader has failed.
    pub fn is_cut_off(&self) -> bool {
        self.folder.is_cut_off()
    }

    /// Notes that the caller has waited for a leader in vain.
    pub fn note_cut_off(&self) {
        self.folder.note_cut_off();
    }

    /// Writes to the log, and to each `run --attach`.
    pub fn warn(&self, message: String) {
        self.folder.alarms.warn(message);
    }
}
