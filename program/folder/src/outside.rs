//! Remembers and logs the databases that the program writes outside the folder.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::folder::Folder;
use crate::host::lock;

/// How many databases are remembered.
const MOST: usize = 100;

pub struct Outside {
    folder: Arc<Folder>,
    /// The program's path of each, and the path by which this process reaches it.
    found: Mutex<BTreeMap<String, PathBuf>>,
    uses_folder: AtomicBool,
}

impl Outside {
    pub(crate) fn new(folder: &Arc<Folder>) -> Arc<Self> {
        Arc::new(Self {
            folder: Arc::clone(folder),
            found: Mutex::default(),
            uses_folder: AtomicBool::new(false),
        })
    }

    /// `place` differs from `path` if the program runs in a container.
    pub fn add(&self, path: &str, place: &Path) {
        let (rule, name) = (&self.folder.rule, path.rsplit('/').next().unwrap_or(path));
        let mut found = lock(&self.found);
        if rule.is_excepted(name) || found.len() >= MOST || found.insert(path.to_owned(), place.to_owned()).is_some() {
            return;
        }
        drop(found);
        let folder = rule.shown.display();
        let text = format!("the program has opened {path}, which is outside {folder} and so NOT replicated");
        if self.uses_folder() {
            log::info!("{text}");
        } else {
            log::warn!("{text}. It uses no database of that folder yet: check --databases and the program's settings");
        }
    }

    /// Returns those that still exist and have a content.
    pub fn paths(&self) -> Vec<String> {
        let mut found = lock(&self.found).clone();
        found.retain(|_, place| place.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() > 0));
        found.into_keys().collect()
    }

    pub(crate) fn note_use_of_folder(&self) {
        self.uses_folder.store(true, Ordering::Relaxed);
    }

    /// Returns whether a replicated database was opened on this host since `run` has started.
    pub fn uses_folder(&self) -> bool {
        self.uses_folder.load(Ordering::Relaxed)
    }
}
