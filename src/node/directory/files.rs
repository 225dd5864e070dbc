//! Reads and writes the small files of a data directory, such as `info.yaml` (this node) and `cluster.yaml` (all members), in
//! go-dqlite's format. [protocol 10]

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use dqlitepy_os::unnamed_file;

use super::copies;
use super::reading::{Reading, is_left_by_root};
use super::yaml::mapping;
pub(crate) use super::yaml::{Entry, parse, sequence};
use crate::client::Member;
use crate::engine::store::failures;
use crate::engine::store::files::{OUTVOTED, PAGES, is_foreign_meta};
use crate::error::{Detail, Error, Result};
use crate::raft_log::manifest::{EVIDENCE, MANIFEST, WITNESSES};
use crate::raft_log::mark;
use crate::raft_log::names::{Kind, kind_of};

pub(crate) const INFO: &str = "info.yaml";
const CLUSTER: &str = "cluster.yaml";
const JOIN: &str = "join";
const HANDED_OVER: &str = "handed-over";
pub(super) const CLUSTER_ID: &str = "cluster-id";
pub(crate) const REPLACED: &str = "replaced";
pub(crate) const LOCK: &str = "dqlite-lock";

/// The files that have a checksummed copy, in the order in which they are restored from their copies. cluster.yaml comes first,
/// because its member list is needed to decide whether a changed info.yaml is damaged or was replaced on purpose.
const COPIED: [&str; 5] = [CLUSTER, INFO, CLUSTER_ID, JOIN, REPLACED];

/// The file `join` contains `RESET` in the state `Join::Reset`, and `NEW` in the state `Join::New`. go-dqlite always leaves the
/// file empty.
const RESET: &str = "reset\n";
const NEW: &str = "new\n";

/// Reads this node's id, address and role from info.yaml. Returns None if the file does not exist.
pub(crate) fn load_info(dir: &Path) -> Result<Option<Entry>> {
    let path = dir.join(INFO);
    let Some(text) = read_checked(dir, INFO)? else {
        return Ok(None);
    };
    let damaged = |reason: &str| {
        Error::internal(format!(
            "{} {reason}: it says which node this directory belongs to. Restore it from a copy (three lines: ID, \
             Address, Role), or start with an empty directory and join the cluster anew",
            path.display()
        ))
    };
    match parse(&text).map_err(|reason| damaged(&reason))?.as_slice() {
        [entry] if entry.id != 0 && !entry.address.is_empty() => Ok(Some(entry.clone())),
        _ => Err(damaged("is damaged")),
    }
}

/// Writes cluster.yaml and info.yaml of a new node, with one sync of the directory for both.
pub(crate) fn store_new(dir: &Path, me: &Entry) -> Result<()> {
    // `rm DIR/*` leaves `.probe`, which would make the new node miss the manifest of the former one.
    if !has_raft_state(dir)? {
        WITNESSES.iter().try_for_each(|name| remove(dir, name))?;
    }
    put(dir, CLUSTER, &sequence(std::slice::from_ref(me)))?;
    store_info(dir, me)
}

/// Writes the node's id, address and role to info.yaml.
pub(crate) fn store_info(dir: &Path, me: &Entry) -> Result<()> {
    replace(dir, INFO, &mapping(me, ""))
}

pub(crate) fn store_cluster(dir: &Path, entries: &[Entry]) -> Result<()> {
    let text = sequence(entries);
    if read(&dir.join(CLUSTER)).is_ok_and(|now| now.as_deref() == Some(&text)) {
        return Ok(());
    }
    replace(dir, CLUSTER, &text)
}

/// Reads the member list in cluster.yaml. Returns an empty list if the file is missing or damaged, because it can be rebuilt.
pub(crate) fn load_cluster(dir: &Path) -> Vec<Entry> {
    match read_checked(dir, CLUSTER) {
        Ok(Some(text)) => parse(&text).unwrap_or_default(),
        _ => Vec::new(),
    }
}

/// Returns the member in cluster.yaml if there is only one. A list that is cut off before its first role can lack a part of the
/// address, so it gives None.
pub(crate) fn load_only_member(dir: &Path) -> Option<Entry> {
    let text = read_checked(dir, CLUSTER).ok()??;
    let [only] = <[Entry; 1]>::try_from(parse(&text).ok()?).ok()?;
    text.contains("Role:").then_some(only)
}

/// The content of the file `join`, which exists while a node waits to become a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Join {
    /// The node started with an empty data directory and waits to be added to a cluster. If the cluster already lists the node,
    /// the node must have lost its data.
    New,
    /// The node waits for the leader to add it, and never creates a cluster of its own.
    Pending,
    /// The node must delete its Raft files, and then wait to be added to a cluster.
    Reset,
}

pub(crate) fn load_join(dir: &Path) -> Result<Option<Join>> {
    Ok(read_checked(dir, JOIN)?.map(|text| match text.as_str() {
        NEW => Join::New,
        RESET => Join::Reset,
        _ => Join::Pending,
    }))
}

pub(crate) fn store_join(dir: &Path, join: Join) -> Result<()> {
    replace(
        dir,
        JOIN,
        match join {
            Join::New => NEW,
            Join::Pending => "",
            Join::Reset => RESET,
        },
    )
}

pub(crate) fn remove_join(dir: &Path) -> Result<()> {
    remove(dir, JOIN)
}

/// Records on disk that the node has given up its voter role, so that it can reclaim the role after a restart.
pub(crate) fn note_handover(dir: &Path) -> Result<()> {
    replace(dir, HANDED_OVER, "")
}

pub(crate) fn has_handed_over(dir: &Path) -> bool {
    dir.join(HANDED_OVER).exists()
}

pub(crate) fn forget_handover(dir: &Path) -> Result<()> {
    remove(dir, HANDED_OVER)
}

pub(crate) fn remove(dir: &Path, name: &str) -> Result<()> {
    let path = dir.join(name);
    let removed = copies::remove(dir, name).and_then(|()| fs::remove_file(&path));
    match removed.and_then(|()| File::open(dir)?.sync_all()) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(dir, "removing", name, &error)),
        _ => Ok(()),
    }
}

/// Removes raft's log, snapshots and metadata, and the manifest that describes them.
pub(crate) fn remove_raft_state(dir: &Path) -> Result<()> {
    EVIDENCE.iter().try_for_each(|name| remove(dir, name))?;
    for name in list(dir)?.iter().filter(|name| is_raft_file(name)) {
        fs::remove_file(dir.join(name)).map_err(|error| failed(dir, "removing", name, &error))?;
    }
    sync(dir)?;
    remove(dir, OUTVOTED)
}

pub(crate) fn sync(dir: &Path) -> Result<()> {
    let synced = File::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|error| failed(dir, "syncing", ".", &error))
}

pub(crate) fn failed(dir: &Path, verb: &'static str, name: &str, error: &std::io::Error) -> Error {
    failures::report(dir, verb, name, error);
    Error::internal(format!("{verb} {}: {error}", dir.join(name).display()))
}

/// Returns true if the directory has the mark of a packed log. Fails for that of an unknown format, whose files would look damaged.
pub(crate) fn read_format_mark(dir: &Path, reading: Reading) -> Result<bool> {
    // Other checks explain a directory that cannot be used.
    if !dir.join(mark::MARK).exists() {
        return Ok(false);
    }
    mark::read(&reading.of(dir)).map_err(|error| Error::internal(format!("{}: {error}", dir.display())))
}

/// Returns true if the directory has a Raft log, snapshot or metadata file. The node must then not create a new cluster, because
/// the new history would conflict with the old one.
pub(crate) fn has_raft_state(dir: &Path) -> Result<bool> {
    Ok(list(dir)?.iter().any(|name| is_raft_file(name)))
}

/// Returns true if the directory has a raft log segment or a snapshot.
///
/// Raft's metadata files do not count, because they can exist without a log. That happens on a member that receives no log
/// entries (a spare), and on a node that crashed while creating a cluster.
pub(crate) fn has_raft_log(dir: &Path) -> Result<bool> {
    Ok(list(dir)?.iter().any(|name| is_raft_file(name) && !is_metadata(name)))
}

/// Removes raft's metadata files if there is no log, as after a crash while founding a cluster. Otherwise the engine would refuse
/// to bootstrap again.
pub(crate) fn remove_lone_metadata(dir: &Path) -> Result<()> {
    if has_raft_state(dir)? && !has_raft_log(dir)? {
        return remove_raft_state(dir);
    }
    Ok(())
}

/// Removes unused log segments if nothing else names a node or belongs to raft. A node can prepare one while its directory is being
/// emptied, and the next node would take it for a log and wait for the old cluster.
pub(crate) fn remove_lone_segments(dir: &Path) -> Result<()> {
    // The start reports a directory that cannot be read.
    let mut names = list(dir).unwrap_or_default();
    names.retain(|name| is_raft_file(name) || is_info_or_pages(name));
    // The names come first, so that an ordinary start reads no segment.
    if names.iter().all(|name| is_open_segment(name)) && names.iter().all(|name| is_unused_segment(dir, name)) {
        names.iter().try_for_each(|name| remove(dir, name))?;
    }
    Ok(())
}

/// Removes a node's empty files that a killed process of root has left. The directory is then as after a slightly earlier kill.
pub(crate) fn remove_files_left_by_root(dir: &Path) -> Result<()> {
    let is_ours = |name: &str| {
        kind_of(name).is_some()
            || [MANIFEST, PAGES, "reserve", ".probe", "like-indexes"].contains(&name)
            || name.strip_suffix(".copy").is_some_and(|name| COPIED.contains(&name))
    };
    let is_left = |name: &&String| is_ours(name) && is_left_by_root(&dir.join(name));
    // The start reports a directory that cannot be read, or that another node has locked.
    let names = list(dir).unwrap_or_default();
    let Some(_lock) = names.iter().find(is_left).and_then(|_| DirectoryLock::take(dir)) else {
        return Ok(());
    };
    names.iter().filter(is_left).try_for_each(|name| remove(dir, name))
}

/// Returns true for a log segment that holds only zeros.
pub(crate) fn is_unused_segment(dir: &Path, name: &str) -> bool {
    is_open_segment(name) && fs::read(dir.join(name)).is_ok_and(|bytes| bytes.iter().all(|&byte| byte == 0))
}

pub(crate) fn is_info_or_pages(name: &str) -> bool {
    [INFO, "info.yaml.copy", PAGES].contains(&name)
}

fn is_metadata(name: &str) -> bool {
    kind_of(name) == Some(Kind::Vote)
}

pub(super) fn is_raft_file(name: &str) -> bool {
    kind_of(name).is_some_and(|kind| kind != Kind::Draft)
}

pub(crate) fn is_snapshot(name: &str) -> bool {
    matches!(kind_of(name), Some(Kind::Snapshot(_)))
}

/// Returns true for the name of a log segment that can still be written to.
pub(crate) fn is_open_segment(name: &str) -> bool {
    matches!(kind_of(name), Some(Kind::OpenSegment(_)))
}

/// Returns true for the name of a log segment.
pub(crate) fn is_segment(name: &str) -> bool {
    matches!(kind_of(name), Some(Kind::OpenSegment(_) | Kind::ClosedSegment { .. }))
}

/// Returns the names of all entries in a directory, except for foreign files whose names are those of a snapshot.
pub(crate) fn list(dir: &Path) -> Result<Vec<String>> {
    let failed = |error: std::io::Error| Error::internal(format!("reading the directory {}: {error}", dir.display()));
    fs::read_dir(dir)
        .map_err(failed)?
        .map(|entry| Ok(entry.map_err(failed)?.file_name().to_string_lossy().into_owned()))
        .filter(|name| !name.as_ref().is_ok_and(|name| is_foreign_meta(dir, name)))
        .collect()
}

/// Returns `corrupt-<current time in microseconds>-`, the prefix for renaming damaged files. dqlite uses similar names.
pub(crate) fn aside_prefix() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("corrupt-{}-", now.as_micros())
}

/// The directories that `make_dir` has created, outermost first.
#[derive(Default)]
pub(crate) struct Created(Vec<PathBuf>);

impl Created {
    /// Removes the created directories that are still empty.
    pub(crate) fn undo(self) {
        for dir in self.0.iter().rev() {
            let _ = fs::remove_dir(dir);
        }
    }
}

/// Creates the directory if needed, with access for its owner only, and checks that it is writable.
pub(crate) fn make_dir(dir: &Path) -> Result<Created> {
    let missing = dir
        .ancestors()
        .take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists());
    let mut created: Vec<PathBuf> = missing.map(Path::to_owned).collect();
    created.reverse();
    let created = Created(created);
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    if let Err(error) = made
        .map_err(|error| describe(dir, &error))
        .and_then(|()| check_writable(dir))
    {
        created.undo();
        return Err(error);
    }
    // The path to acknowledged data has to be durable too. A parent that is not readable cannot be synced.
    let mut parents = created.0.iter().filter_map(|dir| File::open(dir.parent()?).ok());
    if let Err(error) = parents.try_for_each(|parent| parent.sync_all()) {
        created.undo();
        return Err(describe(dir, &error));
    }
    Ok(created)
}

/// Checks that the data directory is usable, before anything is written.
pub(crate) fn check_dir(dir: &Path) -> Result<()> {
    match fs::metadata(dir) {
        Ok(found) if found.is_dir() => check_writable(dir),
        Ok(_) => Err(Error::invalid(format!("data_dir {} is not a directory", dir.display()))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(describe(dir, &error)),
    }
}

fn check_writable(dir: &Path) -> Result<()> {
    // A file without a name: it needs the same rights as the engine's files, and leaves nothing.
    unnamed_file::create(dir)
        .map(drop)
        .map_err(|error| describe(dir, &error))
}

fn describe(dir: &Path, error: &std::io::Error) -> Error {
    Error::invalid(format!(
        "data_dir {} cannot be used: {error}; name a directory that this process may create or write to",
        dir.display()
    ))
}

/// Returns true if the data directory contains dqlite's lock file. Old dqlite versions do not create one.
pub(crate) fn has_lock_file(dir: &Path) -> bool {
    dir.join(LOCK).exists()
}

/// Fails if another node, in any process, has locked the directory. This is only an early check before files are changed; the
/// engine takes the lock later.
pub(crate) fn check_unlocked(dir: &Path) -> Result<()> {
    let Ok(file) = File::open(dir.join(LOCK)) else {
        return Ok(());
    };
    match file.try_lock() {
        Err(fs::TryLockError::WouldBlock) => Err(in_use(dir)),
        // Closing the file ends a lock that we got.
        _ => Ok(()),
    }
}

/// The lock that dqlite takes on a data directory. This library holds it while repairing the directory.
pub(crate) struct DirectoryLock(File);

impl DirectoryLock {
    /// Locks the directory without waiting. Returns None on any failure. The caller need not report the failure, because the
    /// engine takes the same lock when it starts and reports the error then.
    pub(crate) fn take(dir: &Path) -> Option<Self> {
        let mut options = OpenOptions::new();
        let file = options
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(dir.join(LOCK))
            .ok()?;
        file.try_lock().ok().map(|()| Self(file))
    }
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing is not enough if a forked child has the descriptor.
        let _ = self.0.unlock();
    }
}

/// Returns a more specific error for a failed start if the directory is locked or the disk is full. The engine has no error codes
/// for these cases.
pub(crate) fn explain_failed_start(dir: &Path, error: Error) -> Error {
    let lock = OpenOptions::new().write(true).open(dir.join(LOCK));
    match lock.map(|lock| lock.try_lock()) {
        Ok(Err(fs::TryLockError::WouldBlock)) => in_use(dir),
        Ok(Err(fs::TryLockError::Error(reason))) => Error::internal(format!(
            "the file system of {} does not lock files ({reason}), and without a lock two nodes could run there at once; \
             choose a directory on a local disk, or mount this one with locks (NFS: run rpc.statd, or mount with \
             local_lock=all if no other host uses it)",
            dir.display()
        )),
        Err(reason) if reason.kind() != ErrorKind::NotFound => {
            Error::internal(format!("opening {}: {reason}", dir.join(LOCK).display()))
        }
        _ if is_full(dir) => error.at(format!(
            "data_dir {} has no room left; make some and start again",
            dir.display()
        )),
        _ => error,
    }
}

/// Returns true if a 64 KiB test write fails for lack of space or quota.
fn is_full(dir: &Path) -> bool {
    const NEEDED: usize = 64 << 10;
    let file = unnamed_file::create(dir);
    let written = file.and_then(|mut file| file.write_all(&[0; NEEDED]).and_then(|()| file.sync_data()));
    written.as_ref().is_err_and(is_lack_of_room)
}

fn is_lack_of_room(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Returns a directory's (device number, inode number). Returns (0, 0) if the directory is missing or was emptied, and None on any
/// other error.
pub(crate) fn identity(dir: &Path) -> Option<(u64, u64)> {
    let in_use = fs::metadata(dir.join(LOCK)).or_else(|_| fs::metadata(dir.join("info.yaml")));
    match in_use.and_then(|_| fs::metadata(dir)) {
        Ok(found) => Some((found.dev(), found.ino())),
        Err(error) if error.kind() == ErrorKind::NotFound => Some((0, 0)),
        Err(_) => None,
    }
}

pub(crate) const SHARING: &str = "an application's workers can use one node if all of them set `shared` \
    (shared=True, dqlitepy_node_set_shared or DQLITEPY_SHARED=yes)";

pub(crate) fn in_use(dir: &Path) -> Error {
    Error::internal(format!(
        "data_dir {} is in use by another node (in this or another process); stop that node first; {SHARING}",
        dir.display()
    ))
    .with_detail(Detail::InUse)
}

pub(crate) fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::internal(format!("reading {}: {error}", path.display()))),
    }
}

/// Reads a small file. Falls back to its checksummed copy if the file is missing or differs from the copy.
pub(super) fn read_checked(dir: &Path, name: &str) -> Result<Option<String>> {
    replacement(dir, name).map_or_else(|| read(&dir.join(name)), |text| Ok(Some(text)))
}

/// Returns the content with which to restore the file `name` from its checksummed copy, if the file is missing or differs from
/// that copy. Returns None if the change looks deliberate.
fn replacement(dir: &Path, name: &str) -> Option<String> {
    let Some(copy) = copies::read(dir, name) else {
        return flipped_identity(dir, name);
    };
    let found = match fs::read(dir.join(name)) {
        // The operator deletes `REPLACED` to undo a mistaken recovery.
        Err(error) if error.kind() == ErrorKind::NotFound => return (name != REPLACED).then_some(copy),
        Err(error) if Reading::Salvaging.tolerates(&error) => return Some(copy),
        other => other.ok().filter(|found| found != copy.as_bytes())?,
    };
    // go-dqlite's guide for restoring a cluster copies one directory to all members, which keep their own info.yaml.
    let is_member = |me: &Entry| {
        load_cluster(dir)
            .iter()
            .any(|it| (it.id, &it.address) == (me.id, &me.address))
    };
    let is_other_member = name == INFO
        && matches!(
            (parse(&String::from_utf8_lossy(&found)).as_deref(), parse(&copy).as_deref()),
            (Ok([me]), Ok([before])) if me.id != before.id && is_member(me)
        );
    (!is_other_member).then_some(copy)
}

/// Returns the former content of a `cluster-id` in which one byte has changed while `.probe` is lost. That id would isolate the
/// member. No program makes such a change, whereas go-dqlite does change single bytes of the other files.
fn flipped_identity(dir: &Path, name: &str) -> Option<String> {
    let copy = (name == CLUSTER_ID).then(|| copies::read_former(dir, name))??;
    let found = fs::read(dir.join(name)).ok()?;
    let changes = found.iter().zip(copy.bytes()).filter(|(now, then)| **now != *then);
    (found.len() == copy.len() && changes.count() == 1).then_some(copy)
}

/// Compares each file named in `COPIED` with its checksummed backup copy. Returns (file name, content of the copy) for each file
/// that is missing or differs.
pub(crate) fn restorable(dir: &Path) -> Vec<(&'static str, String)> {
    COPIED
        .into_iter()
        .filter_map(|name| Some((name, replacement(dir, name)?)))
        .collect()
}

/// Each file in `COPIED` has a checksummed copy, such as `info.yaml.copy`. This function rewrites the copies that are missing or
/// invalid. Call it after dqlite has started, because the seed of the checksums is created during that start (`manifest::token`).
pub(crate) fn renew_copies(dir: &Path) {
    for name in COPIED {
        if read_checked(dir, name).is_ok_and(|text| text != copies::read(dir, name)) {
            copies::write(dir, name);
        }
    }
}

/// Removes temporary files left by a crash. Call it while holding the directory's lock, before anything is written.
pub(crate) fn remove_drafts(dir: &Path) -> Result<()> {
    for name in list(dir)?.iter().filter(|name| is_draft(name)) {
        // One that stays does no harm.
        let _ = fs::remove_file(dir.join(name));
    }
    Ok(())
}

fn draft(name: &str, number: u64) -> String {
    format!(".{name}.{number}.new")
}

fn is_draft(name: &str) -> bool {
    let number = name.strip_suffix(".new").and_then(|name| name.rsplit_once('.'));
    number.is_some_and(|(_, number)| {
        let number = number.parse().unwrap_or_default();
        [INFO, CLUSTER, JOIN, HANDED_OVER, CLUSTER_ID, REPLACED, OUTVOTED]
            .iter()
            .any(|file| draft(file, number) == name)
    })
}

/// Replaces a file atomically and durably.
pub(crate) fn replace(dir: &Path, name: &str, text: &str) -> Result<()> {
    put(dir, name, text)?;
    sync(dir)
}

/// Replaces a file atomically. The change is durable once the directory is synced.
fn put(dir: &Path, name: &str, text: &str) -> Result<()> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let path = dir.join(name);
    // Two threads may be writing the same file; each with a draft of its own, the last one wins.
    let [temporary, former] = [(); 2].map(|()| dir.join(draft(name, NUMBER.fetch_add(1, Ordering::Relaxed))));
    let write = || {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        let mut written = file.write_all(text.as_bytes());
        // While a file is restored from its copy, that copy is the only one.
        let is_copy_outdated = copies::read(dir, name).as_deref() != Some(text);
        // A member with a full disk must still record a new voter, or it could store no further entry. So the file and its copy
        // exchange their blocks. A block that is freed even for a moment could go to another file.
        let mut keeps_former = false;
        if is_copy_outdated
            && written.as_ref().is_err_and(is_lack_of_room)
            && let Ok(reused) = copies::reuse(dir, name, &temporary)
        {
            file = reused;
            written = file.write_all(text.as_bytes());
            file.set_len(text.len() as u64)?;
            // A backup may have linked the file, and must not see it overwritten.
            keeps_former = fs::symlink_metadata(&path).is_ok_and(|it| it.is_file() && it.nlink() == 1)
                && fs::hard_link(&path, &former).is_ok();
        }
        written?;
        if is_copy_outdated {
            copies::remove(dir, name)?;
        }
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        if keeps_former {
            File::open(dir)?.sync_all()?;
            copies::refill(dir, name, &former);
        } else if COPIED.contains(&name) {
            copies::write(dir, name);
        }
        Ok(())
    };
    write().map_err(|error: std::io::Error| {
        let _ = [&temporary, &former].map(fs::remove_file);
        failed(dir, "writing", name, &error)
    })
}

pub(crate) fn entry(member: &Member) -> Entry {
    Entry {
        id: member.id,
        address: member.address.clone(),
        role: member.role.into(),
    }
}

#[cfg(test)]
mod tests;
