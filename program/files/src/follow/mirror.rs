//! Keeps the folder of a waiting host equal to the stored files, so that a takeover has almost nothing to do.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_folder::{Patterns, lock};

use crate::fate::{Fate, Occasion, Standing};
use crate::file::entry::Known;
use crate::file::selection::is_wanted;
use crate::follow::observe;
use crate::follow::placing::Placing;
use crate::local::checkpoint::sync_path;
use crate::local::replica::{Attempt, Fault, Replica};
use crate::local::watcher::{Look, Paths, mark, mark_all, merge};
use crate::ordering::gate::PATIENCE;
use crate::ordering::order::shape;
use crate::stored::store::{self, Change, State};

const PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);

/// Follows the active host until the gate is halted.
pub(crate) fn follow(replica: &mut Replica) {
    let gate = Arc::clone(&replica.gate);
    let (mut failures, mut writer, mut suspects) = (0_u32, None, Paths::new());
    let mut first_attempt = Instant::now();
    // Since a takeover has noted these inodes, the program's files may have got them.
    replica.missed.clear();
    while replica.proceed().is_ok() {
        if failures == 0 {
            first_attempt = Instant::now();
        }
        if gate.has_news.swap(false, Ordering::SeqCst) || failures > 0 || writer.is_none() {
            let followed = catch_up(replica).and_then(|state| {
                // In between, local changes are left alone: the folder may be moving a directory with its databases.
                if writer != Some(state.writer) {
                    merge(&mut replica.watcher.changed, std::mem::take(&mut suspects));
                    reconcile(replica, state.writer)?;
                }
                Ok(state.writer)
            });
            replica.end_snapshot();
            failures = if followed.is_ok() { 0 } else { failures + 1 };
            // One failure is normal if the active host has replaced a file meanwhile, and so are several failures during an
            // election.
            let is_lasting = failures >= 2 && first_attempt.elapsed() >= PATIENCE && gate.problem().is_none();
            let is_due = |error: &Failure| is_lasting || (failures % 20 == 2 && !error.is_transient());
            match followed {
                Ok(current) => writer = Some(current),
                // The host reports that at once, and examines the whole folder when the volume is back.
                Err(_) if replica.mounts.suspends_any() => (failures, writer) = (0, None),
                Err(error) if is_due(&error) && replica.proceed().is_ok() => {
                    log::warn!("this host cannot take the program over at present: {error}");
                    gate.set_problem(Some(error.message));
                }
                Err(_) => {}
            }
        }
        merge(&mut suspects, sift(replica));
        if failures == 0 {
            let suspension = replica.require_volumes().err().map(|it| it.message);
            writer = writer.filter(|_| suspension.is_none());
            let problem = suspension.or_else(|| replica.volume_problem());
            if let Some(problem) = problem.as_ref().filter(|_| problem != gate.problem()) {
                log::warn!("this host cannot take the program over at present: {problem}");
            }
            gate.set_problem(problem);
            set_strays_aside(replica, &suspects);
        }
        // The notes of changes that are neither stored nor undone have to stay.
        if failures == 0 && (replica.index.is_finished || !replica.index.is_intact) {
            replica.advance_checkpoints();
        }
        gate.sleep(PAUSE + RETRY * failures.min(10), false);
        if replica.proceed().is_ok() && failures == 0 && writer.is_some() && !gate.has_news.load(Ordering::SeqCst) {
            gate.sleep(10 * RETRY, true);
        }
    }
    merge(&mut replica.watcher.changed, suspects);
}

/// Sets the files aside that have escaped their removal, because the folder had already moved their directory with its databases.
fn set_strays_aside(replica: &mut Replica, suspects: &Paths) {
    let missed = std::mem::take(&mut replica.missed);
    if missed.is_empty() || replica.mounts.suspends_any() {
        return;
    }
    let mut placing = Placing::new(replica, Standing::Follows);
    for path in suspects.keys().rev() {
        let is_missed = matches!(placing.replica.find(path), Ok(Some((_, found))) if missed.contains(&found.ino()));
        if is_missed && placing.replica.index.get(path).is_none() {
            // After a failure the path stays a suspect until the next takeover.
            let _ = placing.remove(path);
        }
    }
}

/// Takes the paths with events, and returns those that differ from the index. Most events come from this host's own writes.
fn sift(replica: &mut Replica) -> Paths {
    replica.drain();
    let mut paths = std::mem::take(&mut replica.watcher.changed);
    mark_all(&mut paths, std::mem::take(&mut replica.watcher.open), Look::Times);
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
    mark_all(&mut paths, faults.keys(), Look::Tree);
    paths
}

/// Keeps the first local error, so that one file does not hold up the others.
fn note(first: &mut Option<Failure>, replica: &mut Replica, path: &Path, attempt: Attempt<()>) -> Result<()> {
    match attempt {
        Err(Fault::Cluster(error)) => return Err(error),
        Err(Fault::Local(error)) if first.is_none() => *first = Some(replica.failed(path, &error)),
        _ => {}
    }
    replica.require_volumes()?;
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
    replica.require_volumes()?;
    replica.renew_snapshot()?;
    let (state, from) = (replica.state()?, replica.index.position);
    replica.is_mutable = state.is_mutable;
    // A database may have left a path to a file, or moved with its directory.
    replica.databases.iter().for_each(|databases| databases.refresh());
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
    let standing = if continues {
        observe::standing(replica, state.writer)
    } else {
        replica.index.writer = 0;
        Standing::Restored
    };
    let (mut last, mut unseen) = match replica.is_complete && continues && !is_forgotten {
        true => (from.head, BTreeSet::new()),
        false => (0, replica.index.below(Path::new("")).into_iter().collect()),
    };
    let is_own = standing == Standing::Continues;
    if !is_own && std::mem::take(&mut replica.index.is_intact) {
        replica.index.save();
    }
    let (mut placing, mut failure) = (Placing::new(replica, standing), None);
    loop {
        let changes = store::changes(&placing.replica.session, last, state.position.head, last >= from.head)?;
        let Some(end) = changes.last() else { break };
        last = end.id;
        placing.replica.require_volumes()?;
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
                // A volume that came and went meanwhile may have got the file, and then no event follows.
                mark(&mut placing.replica.watcher.changed, path.to_owned(), Look::Times);
                note(&mut failure, placing.replica, path, placed)?;
            }
        }
        placing.replica.drain();
    }
    let after = store::state(&placing.replica.session)?;
    placing.replica.require_volumes()?;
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
    replica.watcher.rescan();
    let paths = sift(replica);
    // They stay listed until the next look finds them in order, also after a failure.
    replica.watcher.changed.clone_from(&paths);
    replica.require_volumes()?;
    let (standing, boot) = (observe::standing(replica, writer), observe::boot_time());
    replica.index.is_intact = standing == Standing::Continues;
    if replica.index.is_intact {
        return Ok(());
    }
    // A restart in the middle of the following must not take the folder for the program's.
    replica.index.save();
    // All are decided first, because undoing one changes the times and the notes of others.
    let mut undone = Vec::new();
    for path in paths.keys().rev() {
        let found = replica.find(path).ok().flatten();
        let local = found.as_ref().map(|(place, found)| (place, found));
        let occasion = Occasion::Differs {
            is_recent: local.is_some_and(|(_, found)| observe::is_recent(replica, found, boot)),
            was_selected: is_wanted(&earlier, &replica.root, path),
        };
        let (fate, _) =
            observe::fate(replica, standing, occasion, path, local).map_err(|it| replica.failed(path, &it))?;
        undone.extend((fate != Fate::Keep).then_some(path));
    }
    if replica.index.writer == writer {
        // After another power loss, a file that is half written must not pass for an edit.
        let mut busy = lock(&replica.gate.order.busy);
        undone
            .iter()
            .filter_map(|path| replica.index.get(path).filter(|it| !it.entry.is_directory()))
            .try_for_each(|known| busy.note(known.inode, true))
            .and_then(|()| busy.sync())
            .map_err(|error| replica.failed(Path::new(""), &error))?;
    }
    replica.require_volumes()?;
    let (mut placing, mut failure) = (Placing::new(replica, standing), None);
    for path in undone {
        let done = match placing.replica.index.get(path) {
            Some(known) => placing.place(path, known.entry, &[]),
            None => placing.remove(path),
        };
        note(&mut failure, placing.replica, path, done)?;
    }
    drop(placing);
    replica.watcher.changed = sift(replica);
    failure.map_or(Ok(()), Err)?;
    replica.index.end_repair();
    let cluster = replica.cluster();
    lock(&replica.gate.order.busy).set_header(cluster, false);
    Ok(())
}

/// The paths whose stored files were set aside, with those of their copies.
pub(crate) type Copies = BTreeMap<PathBuf, PathBuf>;

/// Sets the stored files aside that the first round of this process would destroy on all hosts. While `run` was down, the folder
/// may have become a partial or an earlier copy. Must follow an update, which leaves the differing paths in the watcher's list.
pub(crate) fn rescue(replica: &mut Replica, writer: i64, copies: &mut Copies) -> Result<()> {
    let (standing, mut endangered) = (observe::standing(replica, writer), Vec::new());
    let find = |path: &Path| replica.root.find(path).ok().flatten();
    let paths = || replica.watcher.changed.keys();
    let shapes: HashMap<_, _> = paths().filter_map(|it| Some((shape(&find(it)?.1), it))).collect();
    let stored = paths().filter_map(|path| Some((path, replica.index.get(path)?.entry)));
    for (path, entry) in stored.filter(|(path, entry)| entry.content.size != 0 && !copies.contains_key(*path)) {
        let is_at = |path| find(path).is_some_and(|it| replica.holds(path, &it.0, &it.1, &entry).unwrap_or(false));
        let (found, similar) = (find(path), shapes.get(&(entry.content.size, entry.modified)));
        let has_moved = similar.is_some_and(|other| *other != path && is_at(other));
        let local = found.as_ref().map(|(place, found)| (place, found));
        let verdict = observe::fate(replica, standing, Occasion::Publish { has_moved }, path, local);
        endangered.extend((!matches!(verdict, Ok((Fate::Keep, _)))).then(|| (path.clone(), entry)));
    }
    let mut placing = Placing::new(replica, standing);
    for (path, entry) in endangered {
        match placing.copy_aside(&path, &entry) {
            Ok(copy) => drop(copies.insert(path, copy)),
            // The stored content is damaged, so replacing it must stay possible.
            Err(Fault::Local(error)) if error.raw_os_error().is_none() => {
                log::warn!("{} was not set aside: {error}", placing.replica.display(&path));
            }
            Err(Fault::Local(error)) => return Err(placing.replica.failed(&path, &error)),
            Err(Fault::Cluster(error)) => return Err(error),
        }
    }
    drop(placing);
    for path in copies.values().flat_map(|it| it.ancestors()).collect::<BTreeSet<_>>() {
        replica.proceed()?;
        sync_path(&replica.root, path).map_err(|error| replica.failed(path, &error))?;
    }
    Ok(())
}
