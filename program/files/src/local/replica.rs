//! This host's copy of the files, and what it knows about them.

pub(crate) mod suspension;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy::{Connection as Session, Node};
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_folder::protocol::{is_hot_journal, stamp};
use dqlitepy_folder::{Databases, Host, Rule, lock};

use self::suspension::Mounts;
use crate::file::entry::{Content, Entry, Known, SECOND, now};
use crate::file::hash::{BLOCK, Blocks, Hasher, as_sum, term};
use crate::file::kinds::{accompanies_database, is_placeholder, is_sqlite};
use crate::file::selection::{Selection, is_wanted};
use crate::file::tree::{Directory, Place};
use crate::local::checkpoint::Checkpoints;
use crate::local::index::Index;
use crate::local::watcher::{Look, Paths, Watcher, mark, mark_all};
use crate::ordering::busy::{Busy, WATCHED};
use crate::ordering::gate::Gate;
use crate::stored::store::{self, DATABASE, FORMAT, State};

/// Why the work on one path has failed.
pub(crate) enum Fault {
    /// The work on other paths can continue.
    Local(io::Error),
    Cluster(Failure),
}

pub(crate) type Attempt<T> = std::result::Result<T, Fault>;

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Local(error)
    }
}

impl From<Failure> for Fault {
    fn from(error: Failure) -> Self {
        Self::Cluster(error)
    }
}

pub(crate) struct Replica {
    pub(crate) node: Arc<Node>,
    pub(crate) session: Session,
    pub(crate) gate: Arc<Gate>,
    /// None if the folder is not served.
    pub(crate) databases: Option<Databases>,
    pub(crate) selection: Selection,
    pub(crate) root: Directory,
    /// Leads to the folder, and beneath a mount over it.
    pub(crate) root_path: PathBuf,
    pub(crate) index: Index,
    pub(crate) watcher: Watcher,
    /// The files with SQLite's header that the last round has found ordinary. The index learns that only at its end.
    pub(crate) rejected: BTreeSet<PathBuf>,
    /// The inodes of indexed files that were not at their paths when a stored change replaced or removed them.
    pub(crate) missed: BTreeSet<u64>,
    /// All stored entries were compared with the index since the start, at which the options may have changed.
    pub(crate) is_complete: bool,
    /// The database had format 2 when its changes were last applied.
    pub(crate) is_mutable: bool,
    pub(crate) is_mounted: bool,
    pub(crate) mounts: Mounts,
    /// When this process began to change the folder, in nanoseconds since 1970.
    pub(crate) started: i64,
    pub(crate) checkpoints: Checkpoints,
}

impl Replica {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        node: &Arc<Node>,
        session: Session,
        rule: &Rule,
        selection: Selection,
    ) -> Result<Self> {
        let failed =
            |error: io::Error| Failure::new(format!("{} cannot be watched: {error}", selection.root.display()));
        let root = File::open(&rule.root).map_err(failed)?;
        let gate = Arc::new(Gate::new(host).map_err(failed)?);
        let mut index = Index::load(&rule.directory, stamp(&root, &root.metadata().map_err(failed)?));
        let busy = Busy::load(&rule.directory);
        if index.has_booted {
            index.distrust(|inode| busy.may_have(inode) || busy.has(WATCHED));
        }
        *lock(&gate.order.busy) = busy;
        let mut watcher = Watcher::default();
        watcher.restart(&gate);
        let mut replica = Self {
            node: Arc::clone(node),
            session,
            databases: None,
            index,
            watcher,
            rejected: BTreeSet::new(),
            missed: BTreeSet::new(),
            root: Directory(root),
            root_path: rule.root.clone(),
            gate,
            selection: selection.reaching(rule),
            is_complete: false,
            is_mutable: false,
            // The clock of file times may lag by a tick.
            started: now() - SECOND / 100,
            is_mounted: rule.root != rule.shown,
            mounts: Mounts::default(),
            checkpoints: Checkpoints::default(),
        };
        replica.accept_volumes();
        Ok(replica)
    }

    pub(crate) fn state(&self) -> Result<State> {
        match store::format(&self.session)? {
            Some(1..=FORMAT) => Ok(store::state(&self.session)?),
            Some(_) => Err(Failure::new(
                "a later release has stored the files. What to do: upgrade this host",
            )),
            None => Err(Failure::new(format!(
                "{DATABASE} was deleted. What to do: restart `dqlitepy run` on all hosts"
            ))),
        }
    }

    pub(crate) fn advance_checkpoints(&mut self) {
        self.checkpoints
            .advance(&self.root, &mut self.index, &self.gate.order.busy);
    }

    /// Returns a hash of the cluster's id, which a recovery changes, or 0 if the id is not known.
    pub(crate) fn cluster(&self) -> u64 {
        let id = self.node.status().ok().and_then(|status| status.cluster_id);
        term(0, id.unwrap_or_default().as_bytes()).0 as u64
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.is_mounted && self.is_mutable
    }

    /// Lets the session's next reads see one state, so that the rows of a busy file match its entry.
    pub(crate) fn renew_snapshot(&self) -> dqlitepy::Result<()> {
        self.end_snapshot();
        self.session.execute("BEGIN READ ONLY", &[]).map(drop)
    }

    pub(crate) fn end_snapshot(&self) {
        if self.session.in_transaction() {
            // It fails only if the transaction has ended with its connection.
            let _ = self.session.execute("ROLLBACK", &[]);
        }
    }

    /// Returns true if the folder itself was moved or deleted.
    pub(crate) fn has_lost_root(&self) -> bool {
        let [named, open] =
            [self.root_path.metadata(), self.root.0.metadata()].map(|it| it.ok().map(|it| (it.dev(), it.ino())));
        named != open
    }

    /// Continues with a new folder at that path.
    pub(crate) fn renew_root(&mut self) -> Result<()> {
        let opened = std::fs::create_dir_all(&self.root_path).and_then(|()| File::open(&self.root_path));
        self.root = Directory(opened.map_err(|error| self.failed(Path::new(""), &error))?);
        self.index.writer = 0;
        self.accept_volumes();
        *self.gate.volumes.has_changed() = true;
        self.watcher.restart(&self.gate);
        Ok(())
    }

    /// Fails if the work has to end.
    pub(crate) fn proceed(&self) -> Result<()> {
        match self.gate.must_end() {
            true => Err(Failure::interrupted()),
            false => Ok(()),
        }
    }

    /// Returns a full path for a message. The program's users may have chosen the name.
    pub(crate) fn display(&self, path: &Path) -> String {
        self.selection
            .root
            .join(path)
            .to_string_lossy()
            .replace(char::is_control, "?")
    }

    /// Returns an error that may pass, like that of a full disk.
    pub(crate) fn failed(&self, path: &Path, error: &io::Error) -> Failure {
        let message = format!("{} cannot be brought up to date: {error}", self.display(path));
        Failure::with_cause(Cause::Internal, message)
    }

    /// Reads the events and the mount table. Returns the names that were renamed, deleted or switched.
    pub(crate) fn drain(&mut self) -> Vec<PathBuf> {
        // The flag is taken first, so that a change of the table raises it again if its events come too late for this call.
        let has_changed = std::mem::take(&mut *self.gate.volumes.has_changed());
        let mut vacated = self.watcher.drain(&self.gate, &self.selection, &self.index);
        self.follow_volumes(has_changed, &mut vacated);
        vacated
    }

    /// A stored path stays replicated if the patterns of `--files` change, so that no host gets an outdated copy.
    pub(crate) fn covers(&self, path: &Path) -> bool {
        self.index.get(path).is_some() || is_wanted(&self.selection.files, &self.root, path)
    }

    /// Adds what is or was below each tree, and watches its directories. Returns the directories for which that fails.
    pub(crate) fn expand(&mut self, paths: &mut Paths) -> BTreeMap<PathBuf, String> {
        let mut directories: BTreeSet<_> = paths
            .iter()
            .filter(|it| *it.1 == Look::Tree)
            .map(|it| it.0.clone())
            .collect();
        mark_all(
            paths,
            directories.iter().flat_map(|it| self.index.below(it)),
            Look::Times,
        );
        let mut faults = BTreeMap::new();
        while let Some(path) = directories.pop_first() {
            let names = self.root.open(&path).and_then(|directory| match directory {
                Some(it) => self.watcher.watch(&self.gate, &path, &it).and_then(|()| it.list(&path)),
                None => Ok(Vec::new()),
            });
            match names {
                Ok(names) => {
                    for (path, is_directory) in names.into_iter().filter(|(path, _)| !self.selection.excludes(path)) {
                        directories.extend(is_directory.then(|| path.clone()));
                        mark(paths, path, Look::Times);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !self.covers(&path) => {}
                Err(error) => drop(faults.insert(path, error.to_string())),
            }
        }
        paths.remove(Path::new(""));
        faults
    }

    /// Returns what is at a path, if that is of a kind that is replicated as a file.
    pub(crate) fn find(&self, path: &Path) -> io::Result<Option<(Place, Metadata)>> {
        Ok(self
            .root
            .find(path)?
            .filter(|(place, found)| self.is_ordinary(path, place, found)))
    }

    pub(crate) fn is_ordinary(&self, path: &Path, place: &Place, found: &Metadata) -> bool {
        let is_known = || self.index.get(path).is_some_and(|known| known.is_unchanged(found));
        found.is_dir()
            || (found.is_symlink() && !self.selection.leads_to_private(path))
            || (found.is_file()
                && !self.selection.belongs_to_node(path)
                && (is_known() || !self.belongs_to_database(path, place, found)))
    }

    pub(crate) fn belongs_to_database(&self, path: &Path, place: &Place, found: &Metadata) -> bool {
        let databases = self.databases.as_ref();
        let is_stored = |known: Known| self.holds(path, place, found, &known.entry).unwrap_or(false);
        // An export has no list of the databases.
        let is_database = || databases.map_or_else(|| !self.index.get(path).is_some_and(is_stored), |it| it.has(path));
        // A stored file must follow its entry, unless the local one holds a part of a plain database.
        let is_mirrored = || {
            let is_beside_placeholder = || accompanies_database(&self.root, databases, path, &|_, _| true);
            self.index.get(path).is_some() && (is_beside_placeholder() || !is_hot_journal(&place.path))
        };
        is_placeholder(databases, path, place, found)
            || (is_sqlite(place, found) && is_database())
            || (found.is_file() && self.is_companion(path) && !is_mirrored())
    }

    /// Returns true for a file that is left out because of the database beside it. A stored `.original` is the program's own.
    pub(crate) fn is_companion(&self, path: &Path) -> bool {
        let databases = self.databases.as_ref();
        let is_rejected = |owner: &Path, found: &Metadata| {
            let is_stored = self
                .index
                .get(owner)
                .is_some_and(|it| it.entry.content.size == found.len() as i64);
            (is_stored || self.rejected.contains(owner)) && !databases.is_some_and(|it| it.has(owner))
        };
        let is_own = path.extension().is_some_and(|it| it == "original") && self.index.get(path).is_some();
        !is_own && accompanies_database(&self.root, databases, path, &is_rejected)
    }

    /// Returns whether the local file has the kind and the content of `entry`.
    pub(crate) fn holds(&self, path: &Path, place: &Place, found: &Metadata, entry: &Entry) -> io::Result<bool> {
        if !entry.has_kind_of(found) || found.is_dir() || entry.content.size != found.len() as i64 {
            return Ok(found.is_dir() && entry.is_directory());
        }
        let (hash, sum) = (entry.content.hash, as_sum(&entry.content.hash));
        if let Some(known) = self.index.get(path).filter(|known| known.is_unchanged(found))
            && as_sum(&known.entry.content.hash).is_some() == sum.is_some()
        {
            return Ok(known.entry.content.hash == hash);
        }
        begins_with(place, found, &entry.content)
    }
}

/// Returns whether the first bytes of a file or link are `content`. The file must be at least as long as `content`.
pub(crate) fn begins_with(place: &Place, found: &Metadata, content: &Content) -> io::Result<bool> {
    // Comparing by blocks skips the holes of a sparse file.
    if let Some(sum) = as_sum(&content.hash)
        && found.is_file()
        && let Ok(file) = place.open(false)
    {
        let whole = content.size / BLOCK;
        let mut rest = file.block(whole)?;
        rest.truncate((content.size % BLOCK) as usize);
        return Ok(file.sum(0..whole, |_| true)? + term(whole, &rest) == sum);
    }
    let Ok(Some((source, _))) = place.read(found) else {
        return Ok(false);
    };
    let mut source = BufReader::with_capacity(64 << 10, source.take(content.size as u64));
    let mut hash = Hasher::like(&content.hash);
    while let bytes @ [_, ..] = source.fill_buf()? {
        hash.update(bytes);
        let length = bytes.len();
        source.consume(length);
    }
    Ok(hash.result() == content.hash)
}
