//! Tells `run --files` of each change, so that it stores only moments that existed (docs/internals/files.md).

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use dqlitepy_files::{Edit, Recorder, Turn};
use parking_lot::{Mutex, MutexGuard};

use crate::beneath::{announced_size, fail};
use crate::handle::{OpenFile, Writing};
use crate::processes::is_exiting;
use crate::tree::Tree;

/// A file that was created longer before its open is rather a log or a store than an upload.
const LONGEST_UPLOAD: Duration = Duration::from_secs(60);

impl Tree {
    fn recorder(&self) -> Option<&Recorder> {
        self.context.cluster.host.recorder()
    }

    /// Keeps cuts away while names change. It has to precede the folder's lock, which a cut needs too.
    pub(crate) fn turn(&self, adds: bool) -> io::Result<Option<Turn<'_>>> {
        self.recorder().map(|recorder| recorder.turn(adds)).transpose()
    }

    /// Takes the turn in which these files lose their names.
    pub(crate) fn turn_to_vacate(&self, files: &[&Metadata], is_rename: bool) -> io::Result<Option<Turn<'_>>> {
        let turn = self.turn(is_rename)?;
        self.recorder().map_or(Ok(()), |it| it.vacate(files, is_rename))?;
        Ok(turn)
    }

    /// Precedes the turn of a directory's rename. That may wait for a cut, so no other one may wait for it with a turn.
    pub(crate) fn one_directory_at_a_time(&self) -> Option<MutexGuard<'static, ()>> {
        static RENAMING: Mutex<()> = Mutex::new(());
        self.recorder().map(|_| RENAMING.lock())
    }

    /// Makes `call`, which edits the file of an inode.
    pub(crate) fn edit<T>(
        &self,
        id: u64,
        file: &File,
        edit: Edit,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        match self.recorder() {
            Some(recorder) => recorder.edit(file, self.path(id).ok().as_deref(), edit, call),
            None => call(),
        }
    }

    pub(crate) fn edit_attributes(&self, id: u64, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match self.recorder().and_then(|_| self.locate(id).ok()) {
            Some(file) => self.edit(id, &file, Edit::Attributes, call),
            None => call(),
        }
    }

    /// Waits until a majority has all earlier changes, if the files are ordered. The log already says why they cannot be stored.
    pub(crate) fn await_cut(&self) -> io::Result<()> {
        match self.recorder().is_some_and(Recorder::is_on) {
            true => self.context.cluster.host.before_commit().or_else(|_| fail(libc::EIO)),
            false => Ok(()),
        }
    }

    /// Counts the moments that a successor may get: the commits and the cuts that have begun.
    pub(crate) fn moments(&self) -> u64 {
        self.context.cluster.commits.load(Ordering::SeqCst) + self.recorder().map_or(0, Recorder::cuts)
    }

    /// Returns whether an open file is new, or is about to be written anew because the caller `empties` it.
    pub(crate) fn begin_upload(&self, id: u64, file: &File, found: &Metadata, empties: bool) -> io::Result<bool> {
        let age = |birth| UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(birth);
        let is_recent = dqlitepy_c_library::birth(file, found).is_some_and(|birth| age(birth) < LONGEST_UPLOAD);
        if empties && !is_recent {
            let moments = self.moments();
            self.nodes.lock().get(id)?.moments = moments;
        }
        Ok(empties || is_recent)
    }

    /// Holds the `close` of a new file until a majority has it, if a successor could get a part of it or a row that refers to it.
    /// Servers acknowledge an upload without a sync. Waiting for every new file would cost each small one a commit.
    pub(crate) fn finish_upload(&self, open: &OpenFile, writing: &mut Writing, thread: u32) -> io::Result<()> {
        let host = &self.context.cluster.host;
        let recorder = (self.recorder()).filter(|_| writing.awaits_close && writing.writer.is_none());
        // A killed program has finished nothing, and must not wait for a leader.
        let Some(recorder) = recorder.filter(|_| !host.is_waiting() && (thread == 0 || !is_exiting(thread))) else {
            return Ok(());
        };
        writing.awaits_close = false;
        let (path, found) = (self.path(open.node).unwrap_or_default(), open.file.metadata()?);
        if found.nlink() <= u64::from(recorder.excludes(&path)) {
            return Ok(());
        }
        recorder.keep(&found)?;
        if self.node(open.node)?.moments != self.moments() {
            host.before_commit().or_else(|_| fail(libc::EIO))?;
        }
        Ok(())
    }

    pub(crate) fn is_database(&self, path: &Path) -> bool {
        path.to_str().is_some_and(|path| self.context.folder.knows(path))
    }

    /// Syncs an ordinary file or a directory: to a majority if it is ordered, and to the disk if something of it may stay local.
    pub(crate) fn make_durable(&self, id: u64, file: &File, only_data: bool) -> io::Result<()> {
        let (path, found) = (self.path(id).unwrap_or_default(), file.metadata()?);
        let has_other_names = found.is_file() && found.nlink() > 1;
        if let Some(recorder) = self
            .recorder()
            .filter(|it| it.is_on() && (has_other_names || !it.excludes(&path)))
        {
            if !self.is_database(&path) {
                recorder.store_before_import(file, &found)?;
            }
            self.await_cut()?;
            if recorder.selects(&path) && found.is_file() && announced_size(file).is_none() {
                return Ok(());
            }
        }
        if only_data { file.sync_data() } else { file.sync_all() }
    }
}
