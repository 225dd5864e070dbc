//! The folder's decisions, without I/O.
//!
//! A caller observes the `State` of the paths of a `Request`, and `decide` returns a `Plan`. The caller carries out its steps in
//! order, and observes again if the plan says so. The machine remembers nothing, so it continues from any state that a crash leaves.
//!
//! A plan changes the catalog once, and before any file. That commit succeeds only if the observed entries are still current, which
//! orders the requests of all hosts. If a later step fails, the caller reverts the commit.
//!
//! An imported file stays at its path as the *source* of its database, until a SQLite opens that database on any host. Until then the
//! database is *unused*, and follows the file.

#[cfg(test)]
mod model;
mod types;

pub(crate) use types::*;

use crate::protocol::Content;

pub(crate) fn decide(request: Request, state: &State) -> Plan {
    let (place, target) = (state.place.as_ref(), state.target.as_ref());
    if let Some(steps) = place.into_iter().chain(target).find_map(repair) {
        return Plan::new(steps, Outcome::Again);
    }
    match (request, place) {
        (Request::Rename { replaces, content }, _) => rename(state, replaces, content),
        (_, None) => Outcome::Pass.into(),
        (Request::Look, Some(place)) => look(place).into(),
        // The source of an installation is protected like a database.
        (Request::Write, Some(place)) if place.is_installed() && place.file == File::Source => Outcome::Database.into(),
        (Request::Write, Some(place)) => look(place).into(),
        (Request::Open { creates }, Some(place)) => open(state, place, creates),
        (Request::Import, Some(place)) => import(state, place),
        (Request::Remove, Some(place)) => remove(place),
    }
}

/// Returns the steps that make this host's file agree with the catalog, unless it does.
fn repair(place: &Place) -> Option<Vec<Step>> {
    let path = || place.path.clone();
    let Some(entry) = &place.entry else {
        return match &place.file {
            File::Placeholder | File::Outdated => Some(vec![Step::Unlink(path())]),
            File::FormerSource { name, is_installed } if !place.is_busy => Some(retire(place, name, *is_installed)),
            _ => None,
        };
    };
    let commit = |edit: fn(String) -> Edit| Some(vec![Step::Commit(vec![edit(entry.name.clone())])]);
    match &place.file {
        File::Directory | File::Obstacle => None,
        File::Empty if place.is_busy && entry.follows_file => None,
        File::Empty | File::Other { .. } if entry.follows_file && !entry.is_installed && !place.is_busy => {
            commit(Edit::Delete)
        }
        // Without its source, the database has the only copy of the data.
        File::Missing | File::Empty | File::Outdated | File::Placeholder | File::Stray | File::Foreign
            if entry.follows_file =>
        {
            commit(Edit::Use)
        }
        File::Placeholder => None,
        File::Missing | File::Empty | File::Outdated | File::Stray | File::Foreign => Some(vec![Step::Place(path())]),
        _ if place.is_busy => None,
        File::FormerSource { name, is_installed } => Some(retire(place, name, *is_installed)),
        File::Source if entry.is_used => Some(retire(place, &entry.name, entry.is_installed)),
        File::Source => None,
        File::Sqlite if entry.follows_file => None,
        File::Sqlite | File::Other { .. } => Some(vec![Step::SetAside(path()), Step::Place(path())]),
    }
}

/// Takes a source away. The cluster has its content, as the database `name`.
fn retire(place: &Place, name: &str, is_installed: bool) -> Vec<Step> {
    let last = if place.entry.is_some() {
        Step::Place
    } else {
        Step::Unlink
    };
    let keep = is_installed.then(|| Step::Keep(place.path.clone()));
    keep.into_iter()
        .chain([last(place.path.clone()), Step::Forget(name.to_owned())])
        .collect()
}

fn look(place: &Place) -> Outcome {
    match (&place.file, &place.entry) {
        // A source stays while it is busy, although the path's database has other content by now.
        (File::Placeholder, _)
        | (File::Source, Some(Entry { is_used: true, .. }))
        | (File::FormerSource { .. }, Some(_)) => Outcome::Database,
        _ => Outcome::Pass,
    }
}

fn open(state: &State, place: &Place, creates: bool) -> Plan {
    let again = |edit| Plan::new(vec![Step::Commit(vec![edit])], Outcome::Again);
    match (&place.entry, &place.file) {
        (_, File::Source | File::FormerSource { .. } | File::Sqlite) if place.is_busy => Reason::Busy.into(),
        (Some(entry), File::Placeholder | File::Source) if !entry.is_used => again(Edit::Use(entry.name.clone())),
        (_, File::Placeholder) => Outcome::Database.into(),
        (_, File::Sqlite) => import(state, place),
        (Some(_), _) => Reason::Hidden.into(),
        (None, File::Missing) if !creates || !place.has_parent => Reason::Missing.into(),
        (None, File::Missing | File::Empty) => {
            let steps = vec![
                Step::Commit(vec![Edit::Create(place.path.clone())]),
                Step::Place(place.path.clone()),
            ];
            Plan::new(steps, Outcome::Again)
        }
        (None, File::Stray) => Reason::Stray.into(),
        (None, File::Foreign) => Reason::Foreign.into(),
        // A SQLite with encryption would use it.
        (None, File::Other { has_pages: true }) => Reason::Encrypted.into(),
        // A marker works as usual, and anything else is "not a database".
        (None, _) => Outcome::Pass.into(),
    }
}

fn import(state: &State, place: &Place) -> Plan {
    if place.file != File::Sqlite || place.is_busy {
        return Outcome::Pass.into();
    }
    let edits = match (state.upload, &place.entry) {
        (Upload::Wanted, _) => return Outcome::Upload.into(),
        (Upload::Rejected, None) => return Reason::Rejected.into(),
        (Upload::Rejected, Some(entry)) if entry.is_installed => vec![Edit::Use(entry.name.clone())],
        (Upload::Rejected, Some(_)) => place.deletion(),
        (Upload::Ready, _) => [place.deletion(), vec![place.publication(false)]].concat(),
    };
    Plan::new(vec![Step::Commit(edits)], Outcome::Again)
}

fn remove(place: &Place) -> Plan {
    match place.file {
        File::Missing => Reason::Missing.into(),
        File::Directory | File::Obstacle => Outcome::Pass.into(),
        _ if place.entry.is_some() => commit_and_call(place.deletion()),
        _ => Outcome::Pass.into(),
    }
}

fn commit_and_call(edits: Vec<Edit>) -> Plan {
    let commit = (!edits.is_empty()).then_some(Step::Commit(edits));
    Plan::new(commit.into_iter().chain([Step::Call]).collect(), Outcome::Done)
}

fn rename(state: &State, replaces: bool, content: Content) -> Plan {
    let (from, to) = (state.place.as_ref(), state.target.as_ref());
    match to {
        _ if from.is_some_and(|from| from.file == File::Missing) => return Reason::Missing.into(),
        Some(to) if !to.has_parent => return Reason::Missing.into(),
        Some(to) if !replaces && to.file != File::Missing => return Reason::Exists.into(),
        Some(to) if to.file == File::Directory => return Reason::IsDirectory.into(),
        _ => {}
    }
    let mut edits = to.map(Place::deletion).unwrap_or_default();
    // What replaces a database is a database, and not a file that anybody may overwrite.
    let is_used = to.and_then(|to| to.entry.as_ref()).is_some_and(|entry| entry.is_used);
    if let Some((from, entry)) = from.and_then(|from| Some((from, from.entry.as_ref()?))) {
        match (&from.file, to) {
            (File::Placeholder, None) => return Outcome::MoveOut.into(),
            (File::Placeholder | File::Source, Some(to)) if from.file == File::Placeholder || !entry.is_used => {
                edits.push(Edit::Move {
                    name: entry.name.clone(),
                    to: to.path.clone(),
                });
                edits.extend(is_used.then(|| Edit::Use(entry.name.clone())));
                return commit_and_call(edits);
            }
            _ if from.has_source() => edits.extend(from.deletion()),
            (File::Directory | File::Obstacle, _) => {}
            _ => return Reason::Busy.into(),
        }
    }
    match (to, content, state.upload) {
        (Some(to), Content::Placeholder, _) if to.entry.is_some() => return Reason::NoData.into(),
        (Some(_), Content::Sqlite, Upload::Wanted) => return Outcome::Upload.into(),
        (Some(to), Content::Sqlite, Upload::Ready) => edits.push(to.publication(is_used)),
        (Some(to), Content::Sqlite, Upload::Rejected)
            if is_used || to.is_installed() || to.file == File::Placeholder =>
        {
            return Reason::Rejected.into();
        }
        _ => {}
    }
    commit_and_call(edits)
}

/// Decides about the rename of a directory in the folder. Returns whether the other hosts have to follow it.
pub(crate) fn rename_directory(state: &DirectoryState) -> Result<bool, Reason> {
    match state.target {
        _ if !state.exists => Err(Reason::Missing),
        Target::Outside if state.has_databases => Err(Reason::Leaves),
        _ if !state.is_shared => Ok(false),
        Target::Refused(reason) => Err(reason),
        Target::Outside | Target::Free => Ok(true),
    }
}
