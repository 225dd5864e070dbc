//! Keeps a value that comes from files up to date, and keeps the former one while the files are unusable.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use dqlitepy_base::failure::Failure;
use dqlitepy_base::lock;
use dqlitepy_trust::Content;

use super::sources::read;

/// A value that is parsed from `N` sources.
pub(super) struct Watched<T, const N: usize = 1> {
    sources: [PathBuf; N],
    parse: fn(&[Content; N]) -> Result<T, String>,
    value: Mutex<Arc<T>>,
    progress: Mutex<Progress<N>>,
}

struct Progress<const N: usize> {
    used: [Content; N],
    last_seen: [Content; N],
    has_warned: bool,
}

impl<T, const N: usize> Watched<T, N> {
    pub(super) fn new(sources: [PathBuf; N], parse: fn(&[Content; N]) -> Result<T, String>) -> Result<Self, Failure> {
        let used = sources.each_ref().map(|it| read(it));
        let value = parse(&used).map_err(|reason| Failure::new(format!("--sql: {reason}")))?;
        Ok(Self {
            value: Mutex::new(Arc::new(value)),
            progress: Mutex::new(Progress {
                last_seen: used.clone(),
                used,
                has_warned: false,
            }),
            sources,
            parse,
        })
    }

    pub(super) fn reloading_with(self, parse: fn(&[Content; N]) -> Result<T, String>) -> Self {
        Self { parse, ..self }
    }

    /// Never waits for a disk.
    pub(super) fn get(&self) -> Arc<T> {
        Arc::clone(&lock(&self.value))
    }

    /// Reads the files. If they have changed and are unusable, returns the reason.
    pub(super) fn problem(&self) -> Option<String> {
        let seen = self.sources.each_ref().map(|it| read(it));
        (seen != lock(&self.progress).used).then(|| (self.parse)(&seen).err())?
    }

    /// Returns whether the value has changed.
    pub(super) fn reload(&self) -> bool {
        let (mut progress, seen) = (lock(&self.progress), self.sources.each_ref().map(|it| read(it)));
        // Only a content that is seen twice counts, because the first part of a file can be a valid pool or chain.
        if seen != progress.last_seen {
            (progress.last_seen, progress.has_warned) = (seen, false);
        } else if seen != progress.used {
            match (self.parse)(&seen) {
                Ok(value) => {
                    *lock(&self.value) = Arc::new(value);
                    progress.used = seen;
                    return true;
                }
                Err(_) if progress.has_warned => {}
                Err(failure) => {
                    log::warn!("the former certificates stay in use: {failure}");
                    progress.has_warned = true;
                }
            }
        }
        false
    }
}
