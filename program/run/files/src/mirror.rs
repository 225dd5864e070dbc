//! Keeps the folder of a waiting host equal to the stored files, so that a takeover has almost nothing to do.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_folder::{Patterns, lock};

use crate::authors::{boot_time, is_edited, unsynced_files};
use crate::entry::Known;
use crate::placing::Placing;
use crate::replica::{Attempt, Fault, Replica};
use crate::selection::is_wanted;
use crate::store::{self, Change, State};
use crate::watcher::{Look, Paths, mark};

const PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);

/// Follows the active host until the gate is halted.
pub(crate) fn follow(replica: &mut Replica) {
    let gate = Arc::clone(&replica.gate);
    let (mut failures, mut writer, mut suspects) = (0_u32, None, Paths::new());
    while replica.proceed().is_ok() {
        if gate.has_news.swap(false, Ordering::SeqCst) || failures > 0 || writer.is_none() {
            let followed = catch_up(replica).and_then(|state| {
                // In between, local changes are left alone: the folder may be moving a directory with its databases.
                if writer != Some(state.writer) {
                    std::mem::take(&mut suspects)
                        .into_iter()
                        .for_each(|(path, look)| mark(&mut replica.watcher.changed, path, look));
                    reconcile(replica, state.writer)?;
                }
                Ok(state.writer)
            });
            replica.end_snapshot();
            failures = if followed.is_ok() { 0 } else { failures + 1 };
            match followed {
                Ok(current) => {
                    writer = Some(current);
                    gate.set_problem(None);
                }
                // One failure is normal if the active host has replaced a file meanwhile.
                Err(error) if failures % 20 == 2 && !error.is_transient() && replica.proceed().is_ok() => {
                    log::warn!("this host cannot take the program over at present: {error}");
                    gate.set_problem(Some(error.message));
                }
                Err(_) => {}
            }
        }
        sift(replica)
            .into_iter()
            .for_each(|(path, look)| mark(&mut suspects, path, look));
        // The notes of changes that are neither stored nor undone have to stay.
        if failures == 0 && (replica.index.is_finished || !replica.index.is_intact) {
            replica.advance_checkpoints();
        }
        gate.sleep(PAUSE + RETRY * failures.min(10), false);
        if replica.proceed().is_ok() && failures == 0 && !gate.has_news.load(Ordering::SeqCst) {
            gate.sleep(10 * RETRY, true);
        }
    }
    suspects
        .into_iter()
        .for_each(|(path, look)| mark(&mut replica.watcher.changed, path, look));
}

/// Takes the paths with events, and returns those that differ from the index. Most events come from this host's own writes.
fn sift(replica: &mut Replica) -> Paths {
    replica.drain();
    let mut paths = std::mem::take(&mut replica.watcher.changed);
    std::mem::take(&mut replica.watcher.open)
        .into_iter()
        .for_each(|path| mark(&mut paths, path, Look::Times));
    let faults = replica.expand(&mut paths);
    paths.retain(|path, look| {
        *look = Look::Times;
        replica.covers(path)
            && match (replica.index.get(path), replica.find(path)) {
                (Some(known), Ok(Some((_, found)))) => !known.is_unchanged(&found),
                (None, Ok(None)) => false,
                _ => true,
            }
    });
    paths.extend(faults.into_iter().map(|(path, _)| (path, Look::Tree)));
    paths
}

/// Keeps the first local error, so that one file does not hold up the others.
fn note(first: &mut Option<Failure>, replica: &Replica, path: &Path, attempt: Attempt<()>) -> Result<()> {
    match attempt {
        Err(Fault::Cluster(error)) => return Err(error),
        Err(Fault::Local(error)) if first.is_none() => *first = Some(replica.failed(path, &error)),
        _ => {}
    }
    replica.proceed()
}

/// Returns whether this host may write a stored entry.
pub(crate) fn accepts(replica: &Replica, change: &Change) -> bool {
    !replica.selection.excludes(&change.path)
        && change.entry.is_none_or(|entry| match entry.kind() {
            libc::S_IFDIR => true,
            libc::S_IFREG | libc::S_IFLNK => !replica.selection.leads_to_private(&change.path),
            _ => false,
        })
}

/// Applies the stored changes, and undoes the local ones.
pub(crate) fn update(replica: &mut Replica) -> Result<State> {
    let updated = catch_up(replica).and_then(|state| reconcile(replica, state.writer).map(|()| state));
    replica.end_snapshot();
    updated
}

/// Returns true if the folder is as the last instance of the program has left it, and so no older than the stored files. A folder
/// without any of its files was rather emptied by an operator, who expects them back. A missing volume is no deletion either.
fn is_ahead(replica: &Replica, writer: i64) -> bool {
    let is_file = |path: &Path| !replica.selection.excludes(path) && matches!(replica.find(path), Ok(Some(_)));
    replica.index.writer == writer
        && replica.index.is_intact
        && replica.count_volumes() >= replica.index.volumes
        && replica
            .root
            .list()
            .is_ok_and(|names| names.iter().any(|(name, _)| is_file(name.as_ref())))
}

/// Notes a change that this host has stored without learning the outcome. Its file may have changed again since.
fn adopt(replica: &mut Replica, change: Change) {
    let known = change.entry.map(|entry| {
        let former = replica.index.with_id(entry.content.id).next();
        Known {
            inode: former.map_or(0, |(_, known)| known.inode),
            ..Known::unplaced(entry)
        }
    });
    replica.index.set(&change.path, known);
    mark(&mut replica.watcher.changed, change.path, Look::Content);
}

/// Applies the stored changes. Leaves the session in their snapshot.
fn catch_up(replica: &mut Replica) -> Result<State> {
    if replica.has_lost_root() {
        replica.renew_root()?;
    }
    replica.renew_snapshot()?;
    let (state, from) = (replica.state()?, replica.index.position);
    replica.is_mutable = state.is_mutable;
    // A database may have left a path to a file, or moved with its directory.
    replica.databases.iter().for_each(|databases| databases.refresh());
    if replica.unsynced.is_none() && replica.index.writer != state.writer {
        let cluster = lock(&replica.gate.order.busy).cluster;
        let is_certain = replica.index.writer != 0 && cluster != 0 && cluster == replica.cluster();
        replica.unsynced = Some(if is_certain {
            unsynced_files(replica)
        } else {
            HashSet::new()
        });
    }
    if replica.is_complete && from == state.position {
        return Ok(state);
    }
    let is_forgotten = from.head < state.pruned;
    // A recovery may have lost rounds that this host has seen. It happens only while `run` is down.
    let is_recovered = || {
        let former = lock(&replica.gate.order.busy).cluster;
        !replica.is_complete && former != 0 && ![0, former].contains(&replica.cluster())
    };
    let continues = from.origin == state.position.origin
        && ((is_forgotten && !is_recovered()) || store::has_passed(&replica.session, from)?);
    if !continues {
        (replica.index.writer, replica.unsynced) = (0, Some(HashSet::new()));
    }
    let (mut last, mut unseen) = match replica.is_complete && continues && !is_forgotten {
        true => (from.head, BTreeSet::new()),
        false => (0, replica.index.below(Path::new("")).into_iter().collect()),
    };
    let is_own = is_ahead(replica, state.writer);
    if !is_own && std::mem::take(&mut replica.index.is_intact) {
        replica.index.save();
    }
    let (mut placing, mut failure) = (Placing::new(replica, continues), None);
    loop {
        let changes = store::changes(&placing.replica.session, last, state.position.head, last >= from.head)?;
        let Some(end) = changes.last() else { break };
        last = end.id;
        for change in changes {
            let (path, known) = (change.path.as_path(), placing.replica.index.get(&change.path));
            if !accepts(placing.replica, &change) {
                continue;
            }
            if is_own && change.id > from.head {
                unseen.remove(path);
                adopt(placing.replica, change);
                continue;
            }
            let Some(entry) = change.entry else {
                unseen.extend(known.map(|_| Arc::<Path>::from(path)));
                continue;
            };
            unseen.remove(path);
            if known.is_none_or(|known| known.entry != entry) {
                let placed = placing.place(path, entry, &change.beginning);
                note(&mut failure, placing.replica, path, placed)?;
            }
        }
        placing.replica.drain();
    }
    let after = store::state(&placing.replica.session)?;
    for path in unseen.iter().rev() {
        // A later round may have replaced the entry before it was read.
        if after.position == state.position || store::mode(&placing.replica.session, path)?.is_none() {
            let removed = placing.remove(path);
            note(&mut failure, placing.replica, path, removed)?;
        }
    }
    failure.map_or(Ok(()), Err)?;
    placing.replica.is_complete = after.pruned == state.pruned || after.pruned <= from.head;
    placing.replica.index.position = state.position;
    Ok(state)
}

/// Undoes local changes. Those that this host may store when it is active stay in the watcher's list. `writer` is the claim
/// of the last active host.
fn reconcile(replica: &mut Replica, writer: i64) -> Result<()> {
    let earlier = Patterns::new("--files", &replica.selection.root, &replica.index.files);
    let earlier = earlier.unwrap_or_else(|_| replica.selection.files.clone());
    let (was_last, boot) = (replica.index.writer == writer, boot_time());
    replica.watcher.rescan();
    let paths = sift(replica);
    // They stay listed until the next look finds them in order, also after a failure.
    replica.watcher.changed.clone_from(&paths);
    replica.index.is_intact = is_ahead(replica, writer);
    if replica.index.is_intact {
        return Ok(());
    }
    // A restart in the middle of the following must not take the folder for the program's.
    replica.index.save();
    // Ordered files return to the stored moment, which lacks the later files.
    let keeps_new = was_last && !replica.is_ordered();
    let edited: BTreeSet<_> = paths
        .keys()
        .filter(|path| was_last && is_edited(replica, path, boot))
        .collect();
    if was_last {
        // After another power loss, a file that is half written must not pass for an edit.
        let mut busy = lock(&replica.gate.order.busy);
        let placed = paths.keys().filter(|path| !edited.contains(path));
        placed
            .filter_map(|path| replica.index.get(path).filter(|it| !it.entry.is_directory()))
            .try_for_each(|known| busy.note(known.inode, true))
            .and_then(|()| busy.sync())
            .map_err(|error| replica.failed(Path::new(""), &error))?;
    }
    let (mut placing, mut failure) = (Placing::new(replica, true), None);
    for path in paths.keys().rev() {
        let done = match (placing.replica.index.get(path), placing.replica.find(path)) {
            _ if edited.contains(path) => Ok(()),
            (Some(known), _) => placing.place(path, known.entry, &[]),
            (None, _) if keeps_new || !is_wanted(&earlier, &placing.replica.root, path) => Ok(()),
            (None, _) => placing.remove(path),
        };
        note(&mut failure, placing.replica, path, done)?;
    }
    drop(placing);
    replica.watcher.changed = sift(replica);
    failure.map_or(Ok(()), Err)?;
    replica.index.end_repair();
    replica.unsynced = Some(HashSet::new());
    let cluster = replica.cluster();
    lock(&replica.gate.order.busy).set_header(cluster, false);
    Ok(())
}
