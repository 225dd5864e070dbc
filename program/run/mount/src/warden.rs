//! The *warden*: a process that kills SQLite's processes when the mount ends.
//!
//! A SQLite whose unlock has failed believes that it still has the lock, and answers from its cache for ever. The warden keeps the
//! FUSE device open, so calls wait instead of failing until it has sent its signals.

use std::collections::HashMap;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::processes;

/// The pipe to the warden. Each line is a sign and a process id, and an empty line is the end.
pub(crate) struct Warden(PipeWriter);

/// A process that dies with the mount, until this is dropped.
pub(crate) struct Ward(Arc<Warden>, u32);

impl Warden {
    pub(crate) fn new() -> io::Result<(Arc<Self>, PipeReader)> {
        io::pipe().map(|(reader, writer)| (Arc::new(Self(writer)), reader))
    }

    pub(crate) fn guard(self: &Arc<Self>, process: u32) -> io::Result<Ward> {
        self.send(&format!("+{process}\n"))
            .map(|()| Ward(Arc::clone(self), process))
    }

    pub(crate) fn end(&self) {
        let _ = self.send("\n");
    }

    fn send(&self, line: &str) -> io::Result<()> {
        (&self.0).write_all(line.as_bytes())
    }
}

impl Drop for Ward {
    fn drop(&mut self) {
        let _ = self.0.send(&format!("-{}\n", self.1));
    }
}

/// Is the warden. Standard input is the pipe, and standard output the device.
pub fn watch() {
    // The descriptors keep a later process with the same id from being killed.
    let mut wards: HashMap<u32, (usize, Option<rustix::io::Result<OwnedFd>>)> = HashMap::new();
    for line in io::stdin().lines().map_while(Result::ok) {
        let Some(process) = line.get(1..).and_then(|it| it.parse().ok()) else {
            break;
        };
        let (count, descriptor) = wards.entry(process).or_default();
        if line.starts_with('+') {
            *count += 1;
            *descriptor = processes::pid(process).map(|pid| pidfd_open(pid, PidfdFlags::empty()));
        } else if *count > 1 {
            *count -= 1;
        } else {
            wards.remove(&process);
        }
    }
    for (process, (_, descriptor)) in wards {
        match descriptor {
            Some(Ok(descriptor)) => pidfd_send_signal(descriptor, Signal::KILL).unwrap_or_default(),
            Some(Err(rustix::io::Errno::SRCH)) => {}
            // Linux before 5.3.
            _ => processes::kill(process),
        }
    }
}
