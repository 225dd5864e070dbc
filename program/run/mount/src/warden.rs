//! The *warden*: a process that kills SQLite's processes when the mount ends.
//!
//! A SQLite whose unlock has failed believes that it still has the lock, and answers from its cache for ever. The warden keeps the
//! FUSE device open, so calls wait instead of failing until it has sent its signals. If the warden dies too, tripwires do
//! both. They cannot replace it, because the root of a user namespace cannot reach other users in that way.

use std::collections::HashMap;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;

use dqlitepy_common::threads::SpawnDetached;
use parking_lot::Mutex;
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::tripwire::Tripwire;
use crate::{cover, processes};

/// The number of each process's wards, and its tripwire.
type Wards = HashMap<u32, (usize, Option<Tripwire>)>;

pub(crate) struct Warden {
    /// Each line is a sign and a process id, or an absolute path. An empty line is the end.
    pipe: PipeWriter,
    pub(crate) device: OnceLock<OwnedFd>,
    /// None after the end.
    wards: Mutex<Option<Wards>>,
}

/// A process that dies with the mount, until this is dropped.
pub(crate) struct Ward(Arc<Warden>, u32);

impl Warden {
    pub(crate) fn new() -> io::Result<(Arc<Self>, PipeReader)> {
        let ((reader, pipe), wards) = (io::pipe()?, Mutex::new(Some(HashMap::new())));
        Ok((
            Arc::new(Self {
                pipe,
                device: OnceLock::new(),
                wards,
            }),
            reader,
        ))
    }

    pub(crate) fn guard(self: &Arc<Self>, process: u32) -> io::Result<Ward> {
        let mut wards = self.wards.lock();
        let wards = wards.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        self.send(&format!("+{process}\n"))?;
        let arm = || Tripwire::new(process.cast_signed(), self.device.get().map(AsFd::as_fd)).ok();
        wards.entry(process).or_insert_with(|| (0, arm())).0 += 1;
        Ok(Ward(Arc::clone(self), process))
    }

    /// Kills the wards, also if the warden has died, and admits no others.
    pub(crate) fn end(&self) {
        let wards = self.wards.lock().take();
        wards
            .into_iter()
            .flatten()
            .filter_map(|(_, (_, wire))| wire)
            .for_each(Tripwire::trip);
        let _ = self.send("\n");
    }

    /// Makes the kernel find a directory at its new path. `getcwd` asks no file system, and only a lookup moves the kernel's entry.
    pub(crate) fn look_up(&self, path: &Path) {
        let wards = self.wards.lock();
        if let Some(path) = path
            .to_str()
            .filter(|it| wards.is_some() && it.starts_with('/') && !it.contains('\n'))
        {
            let _ = self.send(&format!("{path}\n"));
        }
    }

    fn send(&self, line: &str) -> io::Result<()> {
        (&self.pipe).write_all(line.as_bytes())
    }
}

impl Drop for Ward {
    fn drop(&mut self) {
        if let Some(wards) = &mut *self.0.wards.lock() {
            let _ = self.0.send(&format!("-{}\n", self.1));
            match wards.get_mut(&self.1) {
                Some((count @ 2.., _)) => *count -= 1,
                _ => drop(wards.remove(&self.1)),
            }
        }
    }
}

/// Starts a thread that looks paths up. It gives up the device first, or it could wait for ever for a mount that only it keeps.
#[expect(
    unsafe_code,
    reason = "the standard library cannot give a thread its own descriptors"
)]
fn start_lookups() -> mpsc::Sender<PathBuf> {
    let (sender, paths) = mpsc::channel::<PathBuf>();
    let _ = thread::Builder::new().spawn_detached(move || {
        // SAFETY: this thread uses no descriptor, and closes only its own copy.
        if unsafe { libc::unshare(libc::CLONE_FILES) == 0 && libc::close(libc::STDOUT_FILENO) == 0 } {
            for path in paths {
                let _ = path.symlink_metadata();
            }
        }
    });
    sender
}

/// Is the warden. Standard input is the pipe, standard output the device, and the working directory lies beneath the mount.
/// Returns true if `run` has died, and the files no longer need the dead mount for their protection.
pub fn watch(folder: &Path) -> bool {
    let (mut has_died, lookups) = (true, start_lookups());
    // The descriptors keep a later process with the same id from being killed.
    let mut wards: HashMap<u32, (usize, Option<rustix::io::Result<OwnedFd>>)> = HashMap::new();
    for line in io::stdin().lines().map_while(Result::ok) {
        if line.starts_with('/') {
            let _ = lookups.send(line.into());
            continue;
        }
        let Some(process) = line.get(1..).and_then(|it| it.parse().ok()) else {
            has_died = false;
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
    // A new `run` still waits for the mount, so its unlocking cannot come first.
    let beneath = Path::new(".");
    let may_unmount = has_died
        && cover::prepare_lock(folder, beneath)
            .and_then(|()| cover::lock_if_prepared(beneath))
            .is_ok();
    // The calls that wait for the mount fail now, so that killed processes can exit.
    #[expect(unsafe_code, reason = "the standard library cannot close its output")]
    // SAFETY: both descriptors are open, and stay so.
    unsafe {
        libc::dup2(libc::STDERR_FILENO, libc::STDOUT_FILENO)
    };
    may_unmount
}
