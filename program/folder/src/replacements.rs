//! Collects what a program writes over a database as a file. When it is closed, a complete SQLite file replaces the database.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempPath;

use crate::fence;
use crate::flocks::Holder;
use crate::folder::Folder;
use crate::host::lock;
use crate::journal::word;
use crate::lent::{Lent, new_id};
use crate::machine::{Reason, Request};
use crate::placeholder;
use crate::plain::page_size;
use crate::protocol::{Content, PLACEHOLDER_SIZE, REPLACEMENT_PREFIX, SQLITE_HEADER, TEMPORARY_PREFIX};
use crate::refusal::{Answer, Refusal};
use crate::requests::{Caller, Local, perform, perform_at};
use crate::steps::Task;

/// How many results are kept for writers that have not asked yet.
const MOST_RESULTS: usize = 4096;
/// How long a SQLite waits for a complete copy to be closed.
const CLOSING: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct Replacements {
    open: Mutex<BTreeMap<u64, Arc<Replacement>>>,
    results: Mutex<VecDeque<(u64, Result<(), i32>)>>,
}

struct Replacement {
    /// Begins as one zero byte. That tells `touch` from a truncation, and makes what is appended no SQLite file.
    file: Lent,
    lock_holder: Option<Holder>,
    path: String,
    database: String,
    /// That of the program which has opened it. Any thread may finish it.
    fence: String,
    /// The error is an `errno`.
    result: OnceLock<Result<(), i32>>,
}

impl Replacements {
    /// Passes a descriptor to `send`, and returns when the program has closed it.
    pub(crate) fn serve(
        &self,
        folder: &Folder,
        path: &str,
        name: &str,
        send: &dyn Fn(File) -> io::Result<()>,
    ) -> Answer<()> {
        let (id, lent) = self.begin(folder, path, name)?;
        let sent = send(lent);
        // The program asks for the result when it closes the file.
        let _ = self.end(folder, id);
        Ok(sent?)
    }

    /// Returns an id for `end`, and the file that collects the content.
    pub(crate) fn begin(&self, folder: &Folder, path: &str, name: &str) -> Answer<(u64, File)> {
        let id = new_id()?;
        let file = Lent::create(&folder.rule.directory.join(format!("{REPLACEMENT_PREFIX}{id}")))?;
        file.0.set_len(1)?;
        let lent = file.lend(File::options().read(true).write(true))?;
        let replacement = Arc::new(Replacement {
            file,
            lock_holder: folder.flocks.holder(path).ok(),
            path: path.to_owned(),
            database: name.to_owned(),
            fence: fence::current(),
            result: OnceLock::new(),
        });
        lock(&self.open).insert(id, replacement);
        Ok((id, lent))
    }

    /// Waits until the file is closed or unlocked, and replaces the database. The error is an `errno`, whose cause is logged.
    pub(crate) fn end(&self, folder: &Folder, id: u64) -> Result<(), i32> {
        let Some(replacement) = lock(&self.open).get(&id).cloned() else {
            return Ok(());
        };
        replacement.file.await_return();
        let result = replacement.finish(folder);
        let mut results = lock(&self.results);
        results.push_front((id, result));
        results.truncate(MOST_RESULTS);
        lock(&self.open).remove(&id);
        result
    }

    /// Returns the result for a program that has closed a descriptor.
    pub(crate) fn closed(&self, folder: &Folder, id: u64) -> Answer<()> {
        let open = lock(&self.open).get(&id).cloned();
        let result = open
            .map(|it| it.finish(folder))
            .or_else(|| Some(lock(&self.results).iter().find(|it| it.0 == id)?.1));
        let result =
            result.ok_or_else(|| Refusal::new(libc::EIO, "`dqlitepy run` has restarted since the file was opened"))?;
        result.map_err(|errno| Refusal::new(errno, ""))
    }

    pub(crate) fn path(&self, id: u64) -> Option<String> {
        Some(lock(&self.open).get(&id)?.path.clone())
    }

    pub(crate) fn lock_holder(&self, id: u64) -> Option<File> {
        lock(&self.open).get(&id)?.lock_holder.as_ref()?.file.try_clone().ok()
    }

    /// Fails if a complete copy stays open. A SQLite would expect its content, and lose its commits when the copy is closed.
    pub(crate) fn await_closing(&self, folder: &Folder, path: &str) -> Answer<()> {
        let began = Instant::now();
        let pending: Vec<_> = lock(&self.open)
            .values()
            .filter(|it| it.path == path && it.is_complete())
            .cloned()
            .collect();
        for replacement in pending {
            let is_current = folder.catalog.find(path)?.as_ref() == Some(&replacement.database);
            while is_current && !replacement.file.is_returned() {
                if began.elapsed() > CLOSING {
                    return Err(Refusal::of(Reason::Busy, &folder.display(path)));
                }
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    /// Waits for the closed replacements of one path or of all. A process that exits without closing its file cannot wait itself.
    pub(crate) fn settle(&self, folder: &Folder, path: Option<&str>) {
        let open: Vec<_> = lock(&self.open)
            .values()
            .filter(|it| path.is_none_or(|path| it.path == path))
            .cloned()
            .collect();
        for replacement in open {
            let _ = replacement.finish(folder);
        }
    }
}

impl Replacement {
    /// Returns whether the file has as many pages as its header says.
    fn is_complete(&self) -> bool {
        let mut header = [0; 100];
        self.file.0.read_exact_at(&mut header, 0).is_ok()
            && header.starts_with(SQLITE_HEADER)
            && self
                .file
                .0
                .metadata()
                .is_ok_and(|it| it.len() >= page_size(&header) * u64::from(word(&header, 28)))
    }

    /// Does nothing while a descriptor is open.
    fn finish(&self, folder: &Folder) -> Result<(), i32> {
        if !self.file.is_returned() {
            return Ok(());
        }
        *self.result.get_or_init(|| {
            let replaced = fence::scope(&self.fence, || self.replace(folder));
            // The program may take the lock again as soon as `close` returns.
            let _ = self.lock_holder.as_ref().map(|it| it.file.unlock());
            // Programs open a source directly, and would miss a lock that another one still holds. This makes it a placeholder.
            if folder.placed(&self.path).is_none() && folder.flocks.is_locked(&self.path) {
                let _ = perform_at(folder, Request::Open { creates: false }, &self.path);
            }
            replaced.map_err(|Refusal { errno, error }| {
                folder
                    .alarms
                    .warn(format!("writing {} as a file has failed: {error}", self.path));
                errno
            })
        })
    }

    fn replace(&self, folder: &Folder) -> Answer<()> {
        let (mut file, mut first) = (&self.file.0, [1]);
        let size = file.metadata()?.len();
        file.read_at(&mut first, 0)?;
        let has_no_tables = || -> Answer<bool> {
            let session = folder.catalog.session(&self.database)?;
            Ok(session.query_row("SELECT count(*) = 0 FROM sqlite_schema", &[], |row| row.get(0))?)
        };
        if (size, first) == (1, [0]) || (size == 0 && has_no_tables()?) {
            return Ok(());
        }
        // Like an open file, it follows a rename.
        let path = folder.catalog.path_of(&self.database)?.ok_or_else(|| {
            Refusal::new(
                libc::ESTALE,
                "the database was deleted or replaced while the file was open",
            )
        })?;
        folder.catch_up()?;
        let target = folder.rule.path(&path);
        let model = fs::symlink_metadata(&target)?;
        if !folder.rule.is_direct(&path) || !model.is_file() {
            return Err(Refusal::restless());
        }
        let mut draft = tempfile::Builder::new()
            .prefix(TEMPORARY_PREFIX)
            .tempfile_in(target.parent().unwrap_or(&target))?;
        io::copy(&mut file, draft.as_file_mut())?;
        placeholder::imitate(draft.as_file(), &model, model.mode())?;
        let content = if size == PLACEHOLDER_SIZE {
            Content::Placeholder
        } else {
            Content::Sqlite
        };
        let mut task = Task {
            paths: [None, Some(&path)],
            is_copy: true,
            ..Task::new(
                Request::Rename {
                    replaces: true,
                    content,
                },
                &path,
            )
        };
        perform(folder, &mut task, &mut Draft(draft.into_temp_path(), folder, &path)).map(drop)
    }
}

/// The written file under a temporary name in the folder, and its path.
struct Draft<'a>(TempPath, &'a Folder, &'a str);

impl Caller for Draft<'_> {
    fn upload(&mut self, copy: &Path) -> Answer<(String, u32)> {
        Local(&self.0).upload(copy)
    }

    fn call(&mut self) -> Answer<()> {
        let Self(draft, folder, path) = &*self;
        Ok(folder
            .flocks
            .preserve(path, || fs::rename(draft, folder.rule.path(path)))?)
    }
}
