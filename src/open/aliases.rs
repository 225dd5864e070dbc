//! Refuses a second path for a database. Only a path's last part names the database, so `ada/app.db` and `bob/app.db` would
//! share it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dqlitepy_common::aliases::is_same_place;
use parking_lot::Mutex;

use super::directories::resolve;
use crate::error::{Error, Result};
use crate::fork::{Inherited, PerProcess};
use crate::settings::{Settings, has_node};

static OPENED: Inherited<Vec<Arc<Opened>>> = Inherited::new();
static CHANGING: PerProcess<Mutex<()>> = PerProcess::new();

#[derive(Clone, PartialEq)]
struct Opened {
    database: String,
    /// Is resolved anew for each comparison, because a deployment may redirect a link such as `current`.
    path: PathBuf,
    dir: Option<PathBuf>,
    addresses: Vec<String>,
}

impl Opened {
    fn is_same_database(&self, other: &Self) -> bool {
        self.database == other.database
            && match (&self.dir, &other.dir) {
                (Some(ours), Some(theirs)) => ours == theirs,
                _ => self.addresses.iter().any(|it| other.addresses.contains(it)),
            }
    }
}

/// Remembers the path of a database. Fails if this process or its parent has opened that database at another place.
pub(super) fn record(path: PathBuf, settings: &Settings) -> Result<()> {
    let new = Arc::new(Opened {
        database: settings.database.clone(),
        path,
        dir: settings.cluster.dir().map(resolve),
        addresses: settings.cluster.addresses().map(ToString::to_string).collect(),
    });
    let _changing = CHANGING.get().lock();
    let mut all = OPENED.get().unwrap_or_default();
    if all.contains(&new) {
        return Ok(());
    }
    let mut same = all.iter().filter(|it| it.is_same_database(&new));
    if let Some(other) = same.find(|it| !is_same_place(&resolve(&it.path), &resolve(&new.path))) {
        return Err(Error::invalid(format!(
            "{} would be the same database as {}, because only the last part of a path names it. What to do: give it another \
             file name, or set alias=yes if both are meant to share their data",
            new.path.display(),
            other.path.display()
        )));
    }
    all.push(new);
    OPENED.set(Some(all));
    Ok(())
}

/// Forgets the paths from before a shutdown if their directory has lost its databases since, as between two tests.
pub(super) fn forget_if_emptied(dir: &Path) {
    if has_node(dir) {
        return;
    }
    let dir = Some(resolve(dir));
    let _changing = CHANGING.get().lock();
    let mut all = OPENED.get().unwrap_or_default();
    all.retain(|it| it.dir != dir || !it.addresses.is_empty());
    OPENED.set(Some(all));
}

/// After a shutdown, a directory still has its databases, but an address may come to serve others.
pub(super) fn forget_addresses() {
    let _changing = CHANGING.get().lock();
    let mut all = OPENED.get().unwrap_or_default();
    all.retain(|it| it.dir.is_some());
    for opened in all.iter_mut().filter(|it| !it.addresses.is_empty()) {
        Arc::make_mut(opened).addresses.clear();
    }
    all.dedup();
    OPENED.set(Some(all));
}
