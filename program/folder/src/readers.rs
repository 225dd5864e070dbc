//! Notices who reads a placeholder. Neither SQLite under `run` nor `run` itself does, so the reader expects data that is not there.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Mutex;

use dqlitepy_base::failure::{Failure, Result};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::host::lock;

pub(crate) struct Readers {
    pub(crate) inotify: OwnedFd,
    /// The path of each watch.
    watched: Mutex<BTreeMap<i32, String>>,
}

impl Readers {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            inotify: new_inotify()?,
            watched: Mutex::default(),
        })
    }

    /// Watches `file`, which is or becomes the placeholder at `relative`. Returns None at the kernel's limit.
    pub(crate) fn watch(&self, file: &Path, relative: &str) -> Option<i32> {
        let mut watched = lock(&self.watched);
        let watch = inotify::add_watch(&self.inotify, file, WatchFlags::ACCESS).ok()?;
        watched.insert(watch, relative.to_owned());
        Some(watch)
    }

    /// Ends a watch. Reads that have happened are still reported.
    pub(crate) fn unwatch(&self, watch: i32) {
        let _ = inotify::remove_watch(&self.inotify, watch);
    }

    /// Returns the placeholders that were read since the last call.
    pub(crate) fn take(&self) -> Vec<String> {
        let (mut watched, mut read) = (lock(&self.watched), Vec::new());
        each_event(&self.inotify, |watch, flags, _| {
            if flags.contains(ReadFlags::IGNORED) {
                watched.remove(&watch);
            } else {
                read.extend(watched.get(&watch).cloned());
            }
        });
        read
    }
}

pub(crate) fn new_inotify() -> Result<OwnedFd> {
    inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(|error| {
        Failure::new(format!(
            "the folder cannot be watched: {error}. What to do: raise fs.inotify.max_user_instances"
        ))
    })
}

/// Calls `handle` with the watch, the flags and the file name of each queued event, up to the kernel's usual queue length.
pub(crate) fn each_event(inotify: &OwnedFd, mut handle: impl FnMut(i32, ReadFlags, Option<&CStr>)) {
    let mut buffer = [MaybeUninit::uninit(); 8192];
    let mut reader = inotify::Reader::new(inotify, &mut buffer);
    for count in 0.. {
        match (count < 16_385 || !reader.is_buffer_empty()).then(|| reader.next()) {
            Some(Ok(event)) => handle(event.wd(), event.events(), event.file_name()),
            _ => return,
        }
    }
}
