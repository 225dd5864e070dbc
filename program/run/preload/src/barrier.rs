//! Holds a commit back until `run --files` has stored the files that were closed before it.

use std::cell::Cell;
use std::ffi::{OsStr, c_int};
use std::os::fd::{AsRawFd, IntoRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use crate::kernel::{self, system_call};
use crate::link::{self, Errno, Settings, unexpected};
use crate::protocol::Message;
use crate::symbols::is_own_call;

/// `run` itself ends the wait when it makes no progress.
const PATIENCE: Duration = Duration::from_secs(24 * 3600);
/// A file that was created longer before a commit is rather a log than a part of that commit.
const LONGEST_UPLOAD: Duration = Duration::from_secs(60);

thread_local! {
    /// When this thread's last commit began, since 1970, until a `close` has waited because of it.
    static LAST_COMMIT: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// The queue of the folder's events, and a pipe that is readable while `run` works on them.
struct Signals {
    descriptors: [c_int; 2],
    /// Reveals that the program has closed all its descriptors, and may have used their numbers again.
    identities: [Option<(u64, u64)>; 2],
}

/// A value is never freed, because another thread may be reading it.
static SIGNALS: AtomicPtr<Signals> = AtomicPtr::new(ptr::null_mut());

fn identity(descriptor: c_int) -> Option<(u64, u64)> {
    kernel::status_of(descriptor).map(|found| (found.st_dev, found.st_ino))
}

/// Returns true for a new file in the folder that precedes this thread's last commit. Trac commits an attachment's row, then
/// closes the file, and then tells its user.
pub(crate) fn completes_commit(file: c_int) -> bool {
    LAST_COMMIT
        .get()
        .is_some_and(|commit| !is_own_call() && is_upload(file, commit))
        && LAST_COMMIT.take().is_some()
}

#[inline(never)]
fn is_upload(file: c_int, commit: Duration) -> bool {
    // SAFETY: zeros are a valid `statx`, which the second call fills. The path is a string.
    let found = unsafe {
        let mut found: libc::statx = std::mem::zeroed();
        if system_call!(SYS_fcntl, file, libc::F_GETFL) as c_int & libc::O_ACCMODE != libc::O_RDONLY {
            system_call!(
                SYS_statx,
                file,
                c"".as_ptr(),
                libc::AT_EMPTY_PATH,
                libc::STATX_BTIME | libc::STATX_NLINK,
                &raw mut found
            );
        }
        found
    };
    let born = Duration::from_secs(found.stx_btime.tv_sec.max(0) as u64)
        + Duration::from_nanos(found.stx_btime.tv_nsec.into());
    let is_inside = |settings: &Settings| {
        kernel::path_of(file, &mut [0; _])
            .is_some_and(|path| Path::new(OsStr::from_bytes(path)).starts_with(&settings.folder))
    };
    found.stx_nlink > 0
        && commit.checked_sub(born).is_some_and(|age| age < LONGEST_UPLOAD)
        && link::loaded().is_some_and(is_inside)
}

/// Is called before each commit.
pub(crate) fn await_files(settings: &'static Settings) -> Result<(), Errno> {
    let began = UNIX_EPOCH.elapsed().ok();
    wait(settings).inspect(|()| LAST_COMMIT.set(began))
}

pub(crate) fn wait(settings: &'static Settings) -> Result<(), Errno> {
    let known = SIGNALS.load(Ordering::Acquire);
    // SAFETY: the pointer is NULL, or that of a leaked box.
    match unsafe { known.as_ref() }.filter(|it| it.descriptors.map(identity) == it.identities) {
        Some(signals) => {
            let mut sources = signals.descriptors.map(|fd| libc::pollfd {
                fd,
                events: libc::POLLIN,
                revents: 0,
            });
            // SAFETY: the array has two elements. The kernel tests them in order.
            if unsafe { libc::poll(sources.as_mut_ptr(), 2, 0) } == 0 {
                return Ok(());
            }
        }
        // Without them, each commit asks.
        None => fetch(settings, known).unwrap_or_default(),
    }
    match settings.ask(&Message::AwaitFiles, Some(PATIENCE))?.0 {
        Message::Done => Ok(()),
        _ => Err(unexpected()),
    }
}

fn fetch(settings: &'static Settings, former: *mut Signals) -> Option<()> {
    let ask = |is_second| {
        settings
            .ask_if_running(&Message::FileSignal { is_second })?
            .ok()?
            .1
            .take_file()
            .ok()
    };
    let files = [ask(false)?, ask(true)?];
    let descriptors = files.each_ref().map(AsRawFd::as_raw_fd);
    let signals = Box::into_raw(Box::new(Signals {
        descriptors,
        identities: descriptors.map(identity),
    }));
    SIGNALS
        .compare_exchange(former, signals, Ordering::AcqRel, Ordering::Acquire)
        .ok()?;
    let _ = files.map(IntoRawFd::into_raw_fd);
    Some(())
}
