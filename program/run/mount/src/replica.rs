//! Connects views to their databases through this process's node.

use std::collections::HashMap;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use dqlitepy::{ErrorKind, Node, Pager, PagerLock};
use dqlitepy_folder::Direct;
use dqlitepy_folder::protocol::TEMPORARY_PREFIX;
use dqlitepy_view::{Database, Failure, Guesses, PAGE_SIZE, Result, Snapshot};
use parking_lot::Mutex;
use tempfile::NamedTempFile;

use crate::host::Host;
use crate::spool::disk_failed;

/// How many databases without a view keep their time and their cache.
const MOST_UNUSED: usize = 256;
/// How long an exclusive connection waits for its lock after a commit. A view that was in the queue passes it on.
const RELOCK_WAIT: Duration = Duration::from_secs(5);

/// The fence of a reader of the file never holds. It also gives such readers a cache that the probes do not keep alive.
pub(crate) const READER: &str = "dqlitepy-run/2/1/0=reader";
const NOT_ACTIVE: &str =
    "this host is not active. What to do: write on the host that `dqlitepy status` shows as active";

pub(crate) struct Cluster {
    folder: Arc<Direct>,
    node: Arc<Node>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) directory: PathBuf,
    /// How many commits have begun.
    pub(crate) commits: AtomicU64,
    databases: Mutex<HashMap<String, Arc<Shared>>>,
}

/// What the views of one database share.
pub(crate) struct Shared {
    pub(crate) name: String,
    folder: Arc<Direct>,
    probe: Mutex<Pager>,
    /// The last state that `probe` has seen, and when it first did.
    seen: Mutex<(Snapshot, SystemTime)>,
    has_exclusive_view: AtomicBool,
    pub(crate) guesses: Guesses,
}

impl Cluster {
    pub(crate) fn new(node: Arc<Node>, host: Arc<dyn Host>, folder: &Arc<Direct>) -> Self {
        Self {
            node,
            host,
            directory: folder.rule().directory.clone(),
            folder: Arc::clone(folder),
            commits: AtomicU64::new(0),
            databases: Mutex::default(),
        }
    }

    pub(crate) fn shared(&self, name: &str) -> Result<Arc<Shared>> {
        let mut all = self.databases.lock();
        if let Some(known) = all.get(name) {
            return Ok(Arc::clone(known));
        }
        if all.values().filter(|it| Arc::strong_count(it) == 1).count() >= MOST_UNUSED {
            all.retain(|_, it| Arc::strong_count(it) > 1);
        }
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            folder: Arc::clone(&self.folder),
            probe: Mutex::new(Pager::open(&self.node, name, "").map_err(failure)?),
            seen: Mutex::new((Snapshot { version: 0, pages: 1 }, SystemTime::now())),
            has_exclusive_view: AtomicBool::new(false),
            guesses: Guesses::default(),
        });
        all.insert(name.to_owned(), Arc::clone(&shared));
        Ok(shared)
    }
}

impl Shared {
    /// Brings `seen` up to date, if the cluster answers.
    pub(crate) fn probe(&self) {
        let pager = self.probe.lock();
        let now = self.lock_for_size(&pager).and_then(|()| describe(&pager));
        let _ = pager.lock(PagerLock::None, Duration::ZERO);
        if let Some(now) = now.ok().filter(|now| *now != self.seen().0) {
            *self.seen.lock() = (now, SystemTime::now());
        }
    }

    /// Takes the snapshot from which a `stat` gets its size. A `stat` succeeds without a leader, but only the first may wait for one.
    fn lock_for_size(&self, pager: &Pager) -> Result<()> {
        let locked = pager.lock(PagerLock::Read, Duration::ZERO);
        if let Err(error) = &locked
            && matches!(error.kind(), ErrorKind::NoLeader | ErrorKind::Timeout)
        {
            self.folder.note_cut_off();
        }
        locked.map_err(failure)
    }

    pub(crate) fn seen(&self) -> (Snapshot, SystemTime) {
        *self.seen.lock()
    }
}

fn failure(error: dqlitepy::Error) -> Failure {
    match error.sqlite_code() {
        Some(5) => Failure::Busy,
        Some(517) => Failure::Outdated,
        Some(13) => Failure::Full(error.to_string()),
        // SQLite gets the same code for both outcomes.
        _ if error.kind() == ErrorKind::Unknown => Failure::Failed(format!("the commit MAY HAVE SUCCEEDED: {error}")),
        _ => Failure::Failed(error.to_string()),
    }
}

fn describe(pager: &Pager) -> Result<Snapshot> {
    let mut first = [0; PAGE_SIZE];
    pager.read(1, &mut first).map_err(failure)?;
    let [version, pages] = [24, 28].map(|at| u32::from_be_bytes(first.as_chunks().0[at / 4]));
    // No reserved bytes, no setting and no table.
    let is_new = pages == 1 && first[20] == 0 && first[32..92] == [0; 60] && first[103..105] == [0; 2];
    Ok(Snapshot {
        version,
        pages: if is_new { 0 } else { pages },
    })
}

pub(crate) struct Replica {
    cluster: Arc<Cluster>,
    pub(crate) shared: Arc<Shared>,
    /// Where SQLite has opened the database.
    path: Option<String>,
    has_warned: bool,
    pager: Pager,
    has_snapshot: bool,
    is_exclusive: bool,
    lock_wait: Duration,
    /// Collects a first commit whose pages have another size.
    foreign: Option<(NamedTempFile, usize)>,
}

impl Replica {
    /// `sqlite` has the path and the fences of a connection. A reader of the file has neither.
    pub(crate) fn open(cluster: &Arc<Cluster>, shared: &Arc<Shared>, sqlite: Option<[&str; 2]>) -> Result<Self> {
        let fences = sqlite.map_or(READER, |[_, fences]| fences);
        Ok(Self {
            path: sqlite.map(|[path, _]| path.to_owned()),
            has_warned: false,
            pager: Pager::open(&cluster.node, &shared.name, fences).map_err(failure)?,
            cluster: Arc::clone(cluster),
            shared: Arc::clone(shared),
            has_snapshot: false,
            is_exclusive: false,
            lock_wait: Duration::ZERO,
            foreign: None,
        })
    }

    /// Takes the snapshot that a `stat` keeps for its thread's next open.
    pub(crate) fn measure(&mut self) -> Result<Snapshot> {
        self.take_snapshot(|replica| replica.shared.lock_for_size(&replica.pager))
    }

    fn is_excluded(&self) -> bool {
        self.cluster.host.is_waiting() || (!self.is_exclusive && self.shared.has_exclusive_view.load(Ordering::SeqCst))
    }

    fn take_snapshot(&mut self, lock: impl FnOnce(&mut Self) -> Result<()>) -> Result<Snapshot> {
        if let Some(path) = &self.path {
            self.cluster
                .folder
                .verify(path, &self.shared.name)
                .map_err(|it| Failure::Failed(it.message))?;
        }
        lock(self)?;
        self.has_snapshot = true;
        describe(&self.pager).inspect_err(|_| self.end())
    }

    fn take_lock(&mut self, wait: Duration) -> Result<()> {
        if !self.is_excluded() {
            self.pager.lock(PagerLock::Write, wait).map_err(failure)?;
            if !self.is_excluded() {
                self.lock_wait = if self.is_exclusive { RELOCK_WAIT } else { Duration::ZERO };
                return Ok(());
            }
        }
        // SQLite takes every refusal of this lock for a busy database, and repeats it.
        if self.cluster.host.is_waiting() && !std::mem::replace(&mut self.has_warned, true) {
            self.cluster
                .folder
                .warn(format!("{}: {NOT_ACTIVE}", self.path.as_deref().unwrap_or_default()));
        }
        self.unlock();
        Err(Failure::Busy)
    }

    /// Restores the collected file, which converts it. That fails if another writer has filled the database meanwhile.
    fn import(&mut self, file: &NamedTempFile, size: u64) -> Result<()> {
        // A restore knows no fences, so this commit asks for them. It changes only a free byte.
        let mut first = [0; PAGE_SIZE];
        self.read(1, &mut first)?;
        first[PAGE_SIZE / 2] ^= 1;
        self.pager
            .write(1, &first)
            .and_then(|()| self.pager.commit(1))
            .map_err(failure)?;
        let plain = file.as_file();
        plain
            .set_len(size)
            .and_then(|()| plain.write_all_at(&[1, 1], 18))
            .map_err(disk_failed)?;
        self.cluster
            .node
            .open(&self.shared.name)
            .and_then(|session| session.restore(file))
            .map_err(failure)
    }
}

impl Database for Replica {
    fn begin(&mut self, wait: Option<Duration>) -> Result<Snapshot> {
        self.take_snapshot(|replica| match wait {
            Some(wait) => replica.take_lock(wait),
            None => replica.pager.lock(PagerLock::Read, Duration::ZERO).map_err(failure),
        })
    }

    fn begin_guessing(&mut self, wait: Duration) -> Result<Snapshot> {
        self.take_snapshot(|replica| match replica.is_excluded() {
            true => Err(Failure::Busy),
            false => replica.pager.reserve(wait).map_err(failure),
        })
    }

    fn lock(&mut self) -> Result<()> {
        self.take_lock(self.lock_wait)
    }

    fn unlock(&mut self) {
        self.foreign = None;
        let lock = if self.has_snapshot {
            PagerLock::Read
        } else {
            PagerLock::None
        };
        // Lowering a lock cannot fail.
        let _ = self.pager.lock(lock, Duration::ZERO);
    }

    fn end(&mut self) {
        if std::mem::take(&mut self.has_snapshot) {
            self.unlock();
        }
    }

    fn read(&mut self, first: u32, into: &mut [u8]) -> Result<()> {
        self.pager.read(first, into).map_err(failure)
    }

    fn write(&mut self, number: u32, page: &[u8]) -> Result<()> {
        // The fence would refuse the commit too, but cannot say why.
        if self.cluster.host.is_waiting() {
            return Err(Failure::Failed(NOT_ACTIVE.to_owned()));
        }
        if page.len() == PAGE_SIZE {
            return self.pager.write(number, page).map_err(failure);
        }
        let create =
            || NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, &self.cluster.directory).map(|it| (it, page.len()));
        let foreign = self.foreign.take().map_or_else(create, Ok).map_err(disk_failed)?;
        let at = u64::from(number - 1) * page.len() as u64;
        self.foreign
            .insert(foreign)
            .0
            .as_file()
            .write_all_at(page, at)
            .map_err(disk_failed)
    }

    fn commit(&mut self, pages: u32) -> Result<Option<Snapshot>> {
        self.cluster.commits.fetch_add(1, Ordering::SeqCst);
        self.cluster.host.before_commit().map_err(Failure::Failed)?;
        if let Some((file, page_size)) = self.foreign.take() {
            return self.import(&file, u64::from(pages) * page_size as u64).map(|()| None);
        }
        self.pager.commit(pages).map_err(failure)?;
        Ok(describe(&self.pager).ok())
    }

    fn set_exclusive(&mut self, is_exclusive: bool) -> Result<()> {
        if is_exclusive && self.cluster.host.is_waiting() {
            return Err(Failure::Refused(NOT_ACTIVE.to_owned()));
        }
        if is_exclusive && !self.cluster.host.is_only_writer() {
            let text = "locking_mode=EXCLUSIVE would hide the commits of other hosts. What to do: add --one-instance, turn that \
                mode off, or keep the file local with --except";
            return Err(Failure::Refused(text.to_owned()));
        }
        if self.shared.has_exclusive_view.swap(is_exclusive, Ordering::SeqCst) && is_exclusive {
            return Err(Failure::Busy);
        }
        (self.is_exclusive, self.lock_wait) = (is_exclusive, Duration::ZERO);
        Ok(())
    }
}
