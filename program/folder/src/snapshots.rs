//! Gives one committed state of a database to a program that reads it as a file.
//!
//! The leader holds that state while the pages are fetched. After the first ones, fetching pauses until the program asks for more,
//! so a look at the header costs the same for every size.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use dqlitepy::{Connection as Session, PAGE_SIZE, PageRun};

use crate::flocks::Holder;
use crate::folder::Folder;
use crate::host::lock;
use crate::lent::{Lent, new_id};
use crate::protocol::{self, Message};
use crate::pruned::Pruned;
use crate::refusal::{Answer, Refusal};

/// How long fetching pauses at most. The leader keeps all later changes in memory meanwhile.
const PAUSE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(5);
/// The header's bytes that say whether the file has a WAL.
const JOURNAL_MODE: u64 = 18;

#[derive(Default)]
pub(crate) struct Snapshots {
    open: Mutex<BTreeMap<u64, Arc<Snapshot>>>,
    /// For each path its database, that database's version, and when that version was first seen.
    times: Mutex<Pruned<(String, u64, u64)>>,
}

struct Snapshot {
    file: Lent,
    path: String,
    lock_holder: Holder,
    has_locked: AtomicBool,
    progress: Mutex<Progress>,
    changed: Condvar,
}

#[derive(Default)]
struct Progress {
    /// In bytes.
    filled: u64,
    wanted: u64,
    result: Option<Answer<()>>,
}

impl Snapshots {
    /// Returns the database's size, and a time that changes with its content. `rsync` skips a file if both are as before.
    pub(crate) fn size(&self, folder: &Folder, path: &str, name: &str) -> Answer<Message> {
        let session = folder.catalog.session(name)?;
        let time = self.time(folder, &session, path, name)?;
        let pages: u64 = session.query_row("PRAGMA page_count", &[], |row| row.get(0))?;
        Ok(Message::Size {
            bytes: pages * PAGE_SIZE as u64,
            time,
        })
    }

    fn time(&self, folder: &Folder, session: &Session, path: &str, name: &str) -> Answer<u64> {
        let version = session.database_version()?;
        let mut times = lock(&self.times);
        if let Some(seen) = times.get(path).filter(|seen| seen.0 == name && seen.1 >= version) {
            return Ok(seen.2);
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
        times.insert(path, (name.to_owned(), version, now), |path| folder.knows(path));
        Ok(now)
    }

    /// Passes a descriptor to `send`, and returns when the program has closed it.
    pub(crate) fn serve(
        &self,
        folder: &Folder,
        path: &str,
        name: &str,
        send: &dyn Fn(File) -> io::Result<()>,
    ) -> Answer<()> {
        let session = folder.catalog.session(name)?;
        let lock_holder = folder.flocks.holder(path)?;
        let found = folder.rule.path(path).symlink_metadata()?;
        let (id, time) = (new_id()?, self.time(folder, &session, path, name)?);
        let shown = protocol::Snapshot {
            id,
            time,
            device: found.dev(),
            inode: found.ino(),
            mode: found.mode(),
            user: found.uid(),
            group: found.gid(),
        };
        let file = Lent::create(&folder.rule.directory.join(shown.name()))?;
        file.0.set_permissions(Permissions::from_mode(libc::S_ISVTX | 0o600))?;
        let snapshot = Arc::new(Snapshot {
            file,
            path: path.to_owned(),
            lock_holder,
            has_locked: AtomicBool::new(false),
            progress: Mutex::default(),
            changed: Condvar::new(),
        });
        lock(&self.open).insert(id, Arc::clone(&snapshot));
        let mut is_sent = false;
        let result = snapshot.fetch(&session, &mut |pages| {
            if !std::mem::replace(&mut is_sent, true) {
                snapshot.file.0.set_len(u64::from(pages) * PAGE_SIZE as u64)?;
                send(snapshot.file.lend(File::options().write(true))?)?;
            }
            Ok(())
        });
        drop(session);
        lock(&snapshot.progress).result = Some(result.clone());
        snapshot.changed.notify_all();
        snapshot.file.await_return();
        lock(&self.open).remove(&id);
        if is_sent { Ok(()) } else { result }
    }

    /// Waits until the snapshot is filled up to `end`, and returns a readable descriptor.
    pub(crate) fn fill(&self, id: u64, end: u64) -> Answer<File> {
        let snapshot = self.find(id)?;
        let mut progress = lock(&snapshot.progress);
        progress.wanted = progress.wanted.max(end);
        snapshot.changed.notify_all();
        let waited = snapshot
            .changed
            .wait_while(progress, |it| it.filled < end && it.result.is_none());
        waited
            .unwrap_or_else(PoisonError::into_inner)
            .result
            .clone()
            .transpose()?;
        Ok(snapshot.file.lend(File::options().read(true))?)
    }

    pub(crate) fn lock_holder(&self, id: u64) -> Answer<File> {
        let snapshot = self.find(id)?;
        snapshot.has_locked.store(true, Ordering::Release);
        Ok(snapshot.lock_holder.file.try_clone()?)
    }

    /// Ends the locks of the snapshots that have been closed. Their own threads may not have noticed that yet.
    pub(crate) fn unlock_closed(&self) {
        for snapshot in lock(&self.open).values() {
            if snapshot.has_locked.load(Ordering::Acquire) && snapshot.file.is_returned() {
                let _ = snapshot.lock_holder.file.unlock();
            }
        }
    }

    pub(crate) fn path(&self, id: u64) -> Answer<String> {
        Ok(self.find(id)?.path.clone())
    }

    fn find(&self, id: u64) -> Answer<Arc<Snapshot>> {
        let found = lock(&self.open).get(&id).cloned();
        found.ok_or_else(|| Refusal::new(libc::EIO, "`dqlitepy run` has restarted since the file was opened"))
    }
}

impl Snapshot {
    /// Writes the pages to the file, and tells `announce` their number as soon as it is known.
    fn fetch(&self, session: &Session, announce: &mut dyn FnMut(u32) -> io::Result<()>) -> Answer<()> {
        let (began, mut written) = (Instant::now(), Ok(()));
        let read = session.read_pages(None, |run| {
            written = self.write(&run).and_then(|()| announce(run.snapshot.pages));
            let mut progress = lock(&self.progress);
            let is_last = progress.filled == u64::from(run.snapshot.pages) * PAGE_SIZE as u64;
            while !is_last && progress.wanted <= progress.filled && began.elapsed() < PAUSE && !self.file.is_returned()
            {
                progress = self
                    .changed
                    .wait_timeout(progress, POLL)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0;
            }
            written.is_ok() && !self.file.is_returned()
        });
        written?;
        Ok(announce(read?.pages)?)
    }

    fn write(&self, run: &PageRun<'_>) -> io::Result<()> {
        let at = u64::from(run.first_page - 1) * PAGE_SIZE as u64;
        self.file.0.write_all_at(run.bytes, at)?;
        if at == 0 {
            self.file.0.write_all_at(&[1, 1], JOURNAL_MODE)?;
        }
        lock(&self.progress).filled = at + run.bytes.len() as u64;
        self.changed.notify_all();
        Ok(())
    }
}
