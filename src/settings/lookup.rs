//! Decides whether a path that the application opens is a marker file, which names a replicated database. Refuses markers that
//! were deleted, replaced, moved or copied by mistake.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::iter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy_common::aliases::{Target, is_same_place};
use dqlitepy_common::marker::{self, Content};
use parking_lot::Mutex;

use super::keys::{Settings, has_node};
use super::opener::Opener;
use crate::error::{Error, Result};
use crate::fork::{Inherited, PerProcess};
use crate::node;
use crate::sys;

/// The marker files (text files that name a replicated database) that this process has opened, by path. A forked child inherits
/// the map.
static OPENED: Inherited<Arc<BTreeMap<Arc<Path>, Arc<Opened>>>> = Inherited::new();
static CHANGING: PerProcess<Mutex<()>> = PerProcess::new();

/// The settings and the logged warnings from the last time that a marker was opened. A marker is a text file that names a
/// replicated database.
struct Opened {
    settings: Vec<(String, String)>,
    warning: String,
}

/// Returns the settings in the marker at `path`. A marker is a text file that names a replicated database. Returns None if SQLite
/// may open the path as an ordinary file. `uri` holds the parameters that follow the path.
pub(crate) fn look_up(path: &Path, uri: &[(String, String)], opener: &dyn Opener) -> Option<Result<Settings>> {
    let size = match fs::metadata(path) {
        Ok(found) if found.is_file() => found.len(),
        Err(error) if error.kind() == ErrorKind::NotFound && opener.may_create() => 0,
        _ => return None,
    };
    let settings = match read(path, size, opener) {
        Some(content) => content
            .map_err(Error::invalid)
            .and_then(|it| accept(path, it, uri, opener)),
        // These keys name a replicated database by themselves.
        None if uri
            .iter()
            .any(|(key, _)| ["address", "cluster", "dir"].contains(&key.as_str())) =>
        {
            return None;
        }
        None if marker::trace(path).symlink_metadata().is_ok() => {
            (size == 0 || opener.read_start(1).is_some()).then(|| Err(lost(path, size)))?
        }
        None if !was_marker(path) => return None,
        // The folder has allowed no trace, or was emptied.
        None if size == 0 => Err(Error::invalid(
            "it was deleted or emptied after this process had opened it, and SQLite would now create a local database. Its data \
             is still in the cluster: write the marker again. To empty a database, drop its tables",
        )),
        // The former VFS reports why a file cannot be read.
        None if opener.read_start(1).is_none() => return None,
        None => {
            remember(path, None);
            let path = path.display();
            opener.warn(&format!(
                "{path} was a marker, and is now a local file that is not replicated"
            ));
            return None;
        }
    };
    Some(settings.map_err(|error| error.at(format!("the marker {}", path.display()))))
}

/// Returns the error for a path that has a marker's trace, and `size` bytes that are no marker.
fn lost(path: &Path, size: u64) -> Error {
    let (fate, remedy) = match size {
        0 => (
            "deleted or emptied, and SQLite would now create a local database",
            "write the marker again. To empty a database, drop its tables",
        ),
        _ => (
            "replaced by a local file, which is not replicated",
            "move that file away, and write the marker again",
        ),
    };
    Error::invalid(format!(
        "it was {fate}. Its data is still in the cluster. What to do: {remedy}. To use a local file at this path, delete {}",
        marker::trace(path).display()
    ))
}

/// If `name` is a symbolic link to the marker at `path`, leaves a trace beside each link on the way. SQLite would create a local
/// database in the place of a lost link too.
pub(crate) fn leave_traces_of_links(name: &Path, path: &Path) {
    const MOST_LINKS: usize = 40;
    if was_marker(path) {
        let follow = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
        let chain = iter::successors(Some(name.to_owned()), follow).take(MOST_LINKS);
        chain
            .filter(|it| it.is_symlink())
            .for_each(|it| marker::leave_trace(&it));
    }
}

/// Returns true if `path` was a marker file (a text file that names a replicated database) when this process last opened it.
pub(crate) fn was_marker(path: &Path) -> bool {
    opened(path).is_some()
}

/// Returns the warnings that were logged when the marker at `path` was opened, or an empty string if there were none. A marker is a
/// text file that names a replicated database.
pub(crate) fn warning_about(path: &Path) -> String {
    opened(path).map(|it| it.warning.clone()).unwrap_or_default()
}

fn opened(path: &Path) -> Option<Arc<Opened>> {
    OPENED.get()?.get(path).cloned()
}

fn remember(path: &Path, opened: Option<Opened>) {
    let _changing = CHANGING.get().lock();
    let mut all = Arc::unwrap_or_clone(OPENED.get().unwrap_or_default());
    match opened {
        Some(opened) => all.insert(path.into(), Arc::new(opened)),
        None => all.remove(path),
    };
    OPENED.set(Some(Arc::new(all)));
}

fn read(path: &Path, size: u64, opener: &dyn Opener) -> Option<marker::Parsed> {
    if marker::has_usual_size(size) {
        return marker::parse(&fs::read(path).ok()?);
    }
    if size == 0 || (size > marker::LONGEST && size.is_multiple_of(512)) {
        return None;
    }
    opener
        .read_start(100)
        .filter(|start| !start.starts_with(b"SQLite format 3\0"))?;
    marker::parse(&opener.read_start(size.min(marker::LONGEST + 1) as usize)?)
}

fn accept(path: &Path, content: Content, uri: &[(String, String)], opener: &dyn Opener) -> Result<Settings> {
    let settings = Settings::of_marker(path, &content, uri)?;
    if opened(path).is_none_or(|known| known.settings != content.settings) {
        let origin = content.origin.as_deref().filter(|origin| !is_same_place(origin, path));
        let warnings = [
            check_dir(path, origin, &content)?,
            check_aliases(path, origin, &content)?,
        ];
        let doubts = content.doubts.into_iter().map(|(_, doubt)| doubt);
        let doubts = doubts.map(|doubt| format!("the marker {}: {doubt}", path.display()));
        let warnings: Vec<String> = warnings.into_iter().flatten().chain(doubts).collect();
        warnings.iter().for_each(|warning| opener.warn(warning));
        let opened = Opened {
            settings: content.settings,
            warning: warnings.join("\n"),
        };
        remember(path, Some(opened));
        marker::leave_trace(path);
    }
    Ok(settings)
}

/// Checks the marker file at `path`, a text file that points to a replicated database. Fails if the marker would start a node in
/// an empty data directory by mistake, for example because the marker was moved. Returns a warning instead if the empty directory
/// may be intended. `origin` is the marker's original path, if that differs from `path`.
fn check_dir(path: &Path, origin: Option<&Path>, content: &Content) -> Result<Option<String>> {
    let Some(dir) = content.dir(path).filter(|dir| !has_node(dir)) else {
        return Ok(None);
    };
    if let Some((_, doubt)) = content.doubts.iter().find(|(key, _)| key == "dir") {
        return Err(Error::invalid(doubt));
    }
    // Without an address, the marker starts no node.
    if content.get("address").is_none() || content.get("dir").is_some_and(|dir| dir.starts_with('/')) {
        return Ok(None);
    }
    let is_alone = content.get("cluster").is_none_or(|members| !members.contains(','));
    let Some((origin, former)) = origin.and_then(|origin| Some((origin, content.dir(origin)?))) else {
        return Ok((is_alone && content.origin.is_none()).then(|| {
            format!(
                "the marker {} starts a new, empty cluster in {}. If the marker was moved, its data has stayed behind: set dir \
                 to the absolute path of the former directory",
                path.display(),
                dir.display()
            )
        }));
    };
    // On another host the marker has another address, and its node gets the data from the cluster.
    let is_left_behind =
        matches!(node::load_info(&former), Ok(Some(it)) if content.get("address") == Some(&it.address));
    if is_left_behind || (is_alone && content.is_converted) {
        return Err(Error::invalid(format!(
            "it was moved or copied from {}, so its relative dir is now {}, which has no data. Move {} there, or set dir to its \
             absolute path. To start with an empty database, write a new marker",
            origin.display(),
            dir.display(),
            former.display()
        )));
    }
    Ok(None)
}

/// Checks whether the marker at `path` shares its database with another marker on this host. A marker is a text file that names a
/// replicated database. `origin` is the path at which this marker was first written. Fails if a marker for the same database still
/// exists there, because `path` is then a copy. Also fails if the two share it only by their file names. Returns a
/// warning instead if the sharing may be intended.
fn check_aliases(path: &Path, origin: Option<&Path>, content: &Content) -> Result<Option<String>> {
    let Some(target) = Target::of(path, content) else {
        return Ok(None);
    };
    let other = match origin.filter(|origin| target.is_named_by(origin)) {
        // Hosts without a node of their own may share a file system.
        Some(origin) if target.dir.is_none() && origin.file_name() == path.file_name() => Some(origin.to_owned()),
        Some(origin) => {
            return Err(Error::invalid(format!(
                "it is a copy of {}. A copy holds no data, and a change through it would change the original. Copy data with VACUUM \
             INTO or SQLite's backup functions, or add the line \"alias = yes\" to open one database at both paths",
                origin.display()
            )));
        }
        None => target.record(path, sys::user()),
    };
    match other {
        // A marker with another file name has chosen this database in its `database` line, so the sharing is no accident.
        Some(other) if content.get("database").is_none() && other.file_name() == path.file_name() => {
            Err(Error::invalid(target.warning(path, &other)))
        }
        other => Ok(other.map(|other| target.warning(path, &other))),
    }
}
