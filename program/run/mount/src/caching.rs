//! Lets the active host's kernel cache ordinary names and contents (docs/internals/mount.md#the-kernels-caches).
//!
//! A cached name is never invalidated: the change that would outdate it waits until it has expired. The kernel's invalidation
//! needs the directory's lock, which a waiting request may hold. It also breaks `getcwd`, and unmounts the volumes below the name.

use std::fs::{File, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use dqlitepy_folder::protocol::PLACEHOLDER_SIZE;

use crate::beneath::{Place, announced_size, has_pages};
use crate::nodes::{CachedContent, is_private};
use crate::tree::Tree;

pub(crate) const SIDE_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];
/// How long the kernel may keep a name. A planned switch takes that much longer.
const NAME_VALID: Duration = Duration::from_millis(100);
/// Two ticks of the slowest kernel clock, which times both names and changes of files.
const TICKS: Duration = Duration::from_millis(20);
/// A name's time begins only when its caller runs again. After so long, it is taken to have ended even on a busy machine.
pub(crate) const LATEST_EXPIRY: Duration = Duration::from_secs(2);

/// Waits until the kernel no longer uses a name that it was given at this time.
fn await_expiry(given: Option<Instant>) {
    if let Some(given) = given {
        thread::sleep(LATEST_EXPIRY.saturating_sub(given.elapsed()).min(NAME_VALID + TICKS));
    }
}

impl Tree {
    /// From now on, only requests of this mount change ordinary files and directories.
    pub(crate) fn start_caching(&self) {
        self.nodes.lock().caching_since = Some(Instant::now());
    }

    /// Returns when the kernel asks for each name again.
    pub(crate) fn stop_caching(&self) {
        let mut nodes = self.nodes.lock();
        nodes.caching_since = None;
        let given = nodes.last_cached.take();
        drop(nodes);
        await_expiry(given);
    }

    /// Returns false for all that `run` itself may change, and for the files whose lookups choose an inode.
    pub(crate) fn is_cacheable(&self, path: &Path, file: &File, found: &Metadata) -> bool {
        let is_own = self.is_nodes(path) || path.iter().any(|name| name.as_bytes().starts_with(b".dqlitepy"));
        let is_side_file = (SIDE_SUFFIXES.iter()).any(|it| path.as_os_str().as_bytes().ends_with(it.as_bytes()));
        let is_database = path.to_str().is_some_and(|path| self.context.folder.knows(path));
        let may_become_database =
            || [0, PLACEHOLDER_SIZE].contains(&found.len()) || (has_pages(found) && announced_size(file).is_some());
        !(is_own || is_side_file || is_database) && (found.is_dir() || !may_become_database())
    }

    /// Returns how long the kernel may keep a cacheable name. `since` is `caching_since` from before the lookup.
    pub(crate) fn cache_name(&self, id: u64, place: &Place, since: Instant) -> Duration {
        let (mut nodes, now) = (self.nodes.lock(), Instant::now());
        let has_twin = (nodes.opened()).any(|(other, it)| is_private(other) && it.origin.number == id);
        if nodes.caching_since != Some(since) || is_private(id) || has_twin {
            return Duration::ZERO;
        }
        nodes.last_cached = Some(now);
        nodes.get(id).map_or(Duration::ZERO, |node| {
            node.cached_name = Some((place.clone(), now));
            NAME_VALID
        })
    }

    /// Waits until the kernel asks for the name of a file again that is no longer cacheable.
    pub(crate) fn expire_name(&self, found: &Metadata) {
        let node = self.node(self.number(found));
        await_expiry(node.ok().and_then(|it| it.cached_name).map(|(_, given)| given));
    }

    /// Returns whether a new handle of an ordinary file may use the pages that the kernel has. Otherwise its open drops them.
    pub(crate) fn keeps_content(&self, id: u64, handle: u64, found: &Metadata) -> bool {
        let changed = Duration::new(found.ctime().max(0).cast_unsigned(), found.ctime_nsec() as u32);
        // A second write within one tick could leave the same time.
        let has_rested = UNIX_EPOCH.elapsed().is_ok_and(|now| now > changed + TICKS);
        let mut nodes = self.nodes.lock();
        let version = (nodes.caching_since)
            .filter(|_| has_rested && found.nlink() == 1 && !is_private(id))
            .map(|since| (since, changed, found.len()));
        let Ok(node) = nodes.get(id) else {
            return false;
        };
        let is_current = (node.cached_content).is_some_and(|it| Some(it.version) == version && it.dropper.is_none());
        if !is_current {
            node.cached_content = version.map(|version| CachedContent {
                version,
                dropper: Some(handle),
            });
        }
        is_current
    }
}
