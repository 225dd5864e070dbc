//! Replaces the functions that close a file. If the program has written a database as a file, they wait until `run` has imported it.

use std::ffi::{c_int, c_void};

use crate::barrier;
use crate::kernel::{self, fail, keeping_errno, system_call};
use crate::link::{self, COPY_PATIENCE, Errno, Settings};
use crate::locking;
use crate::names::{Kind, relative};
use crate::protocol::{Message, journal_database};
use crate::reading::{complete, open_flags, replacement};
use crate::superseded::lost_writes;
use crate::symbols::{guarded, is_own_call, replace};

/// The exit code of a process whose output was refused: `EX_IOERR`.
const OUTPUT_LOST: c_int = 74;

/// Returns what `run` has to be told after this descriptor is closed.
fn notice(file: c_int) -> Option<(&'static Settings, Message)> {
    let settings = link::loaded()?;
    let found = kernel::status_of(file).filter(|found| found.st_mode & libc::S_IFMT == libc::S_IFREG)?;
    let may_hold_pages = found.st_size >= 512;
    if (found.st_nlink > 0 && !may_hold_pages) || is_own_call() {
        return None;
    }
    Some((settings, written(settings, file, &found)?))
}

#[inline(never)]
fn written(settings: &Settings, file: c_int, found: &libc::stat) -> Option<Message> {
    let (flags, mut buffer) = (open_flags(file), [0; _]);
    if flags & libc::O_ACCMODE == libc::O_RDONLY {
        None
    } else if found.st_nlink == 0 {
        let lost = |path| {
            Message::Warning(format!(
                "writing {path} has failed, because SQLite has created a database there meanwhile"
            ))
        };
        replacement(file)
            .map(Message::Replace)
            .or_else(|| lost_writes(file).map(lost))
    } else {
        let path = relative(settings, kernel::path_of(file, &mut buffer)?, b"")?;
        (Kind::of(&Ok(*found)) == Kind::Sqlite || journal_database(&path).is_some()).then_some(Message::Written {
            path,
            inode: found.st_ino,
        })
    }
}

/// Closes `file` with `call`. If `can_fail`, the result also tells whether `run` has accepted the file.
pub(crate) fn close_file(file: c_int, can_fail: bool, call: impl Fn() -> c_int + Copy) -> c_int {
    let held = locking::held(file);
    let awaits_files = can_fail && keeping_errno(|| barrier::completes_commit(file));
    let result = close_and_tell(file, can_fail, call);
    if let Some(id) = held {
        keeping_errno(|| locking::release(id));
    }
    let is_stored = || link::loaded().is_some_and(|settings| barrier::wait(settings).is_ok());
    if awaits_files && result == 0 && !keeping_errno(|| guarded(false, is_stored)) {
        return fail(libc::EIO) as c_int;
    }
    result
}

fn close_and_tell(file: c_int, can_fail: bool, call: impl Fn() -> c_int + Copy) -> c_int {
    // Without a destructor, because a thread may be cancelled in `call`.
    let notice = std::mem::ManuallyDrop::new(keeping_errno(|| notice(file)));
    let result = call();
    if notice.is_none() {
        return result;
    }
    let is_redirection = file == libc::STDOUT_FILENO && !matches!(*notice, Some((_, Message::Written { .. })));
    let tell = || match std::mem::ManuallyDrop::into_inner(notice) {
        Some((settings, request @ Message::Replace(_))) => settings.ask(&request, Some(COPY_PATIENCE)).err(),
        Some((settings, Message::Warning(text))) => Some(settings.refuse(libc::ESTALE, &text)),
        Some((settings, request)) => settings.ask_if_running(&request)?.err(),
        None => None,
    };
    match keeping_errno(|| guarded(Some(Errno(libc::EIO)), tell)) {
        Some(Errno(errno)) if can_fail => fail(errno) as c_int,
        // A script would go on after its `>`, and perhaps delete the backup that it takes for restored.
        // SAFETY: this call takes no pointers.
        Some(_) if is_redirection && !is_interactive_shell() => unsafe { libc::_exit(OUTPUT_LOST) },
        _ => result,
    }
}

/// A shell with job control ignores SIGTTOU. Its user sees the warning.
fn is_interactive_shell() -> bool {
    // SAFETY: zeros are a valid `sigaction`, and the call only fills it.
    keeping_errno(|| unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGTTOU, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN && libc::isatty(libc::STDIN_FILENO) == 1
    })
}

/// Many programs leave it to the kernel to close their files, and the kernel reports nothing.
///
/// Call it before `main`. The handler then runs after the destructors of all libraries, which may still write.
pub(crate) fn close_at_exit() {
    unsafe extern "C" {
        fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
        fn fcloseall() -> c_int;
    }
    extern "C" fn handler(code: c_int, _: *mut c_void) {
        // SAFETY: `exit` does the same next: it flushes the streams, and frees none. `fflush` would wait for their readers.
        let flush = || _ = unsafe { fcloseall() };
        if !close_copies(flush) && code == 0 {
            // SAFETY: this call takes no pointers.
            unsafe { libc::_exit(OUTPUT_LOST) };
        }
    }
    // SAFETY: a preloaded library is never unloaded.
    unsafe { on_exit(handler, std::ptr::null_mut()) };
}

/// Closes the copies over databases that an ending process has left open. Returns false if `run` has refused one.
fn close_copies(flush: impl Fn()) -> bool {
    let mut is_lost = false;
    kernel::each_descriptor(|file| {
        if kernel::status_of(file)
            .is_some_and(|found| found.st_nlink == 0 && found.st_mode & libc::S_IFMT == libc::S_IFREG)
        {
            flush();
            if matches!(notice(file), Some((_, Message::Replace(_) | Message::Warning(_)))) {
                let has_content = !is_untouched(file);
                // SAFETY: the process ends, and runs no further exit handler of the program.
                let result = close_file(file, true, || unsafe { system_call!(SYS_close, file) as c_int });
                is_lost |= result != 0 && has_content;
            }
        }
    });
    !is_lost
}

/// Returns whether a replacement is still one zero byte. Programs hold or inherit such a descriptor for its lock.
fn is_untouched(file: c_int) -> bool {
    let mut bytes = [1_u8; 2];
    // SAFETY: the buffer has that length.
    let length = unsafe { system_call!(SYS_pread64, file, bytes.as_mut_ptr(), bytes.len(), 0) };
    length == 1 && bytes[0] == 0
}

/// Shells redirect with `dup2`. The program that inherits a snapshot may read it in any way.
fn duplicate(file: c_int, replaced: c_int, call: impl Fn() -> c_int + Copy) -> c_int {
    match complete(file) {
        Ok(_) => close_file(replaced, false, call),
        Err(Errno(errno)) => fail(errno) as c_int,
    }
}

replace! {
    // These functions never return, and must not flush. Only the code 0 is checked for lost output: any other code reports a
    // failure already, such as that of a child of `vfork`.
    fn _exit | _Exit(code: c_int) -> c_int = |original| {
        let is_lost = code == 0 && link::loaded().is_some() && !close_copies(|| ());
        original(if is_lost { OUTPUT_LOST } else { code })
    }
    fn close(file: c_int) -> c_int = |original| { close_file(file, true, || original(file)) }
    fn dup2(file: c_int, replaced: c_int) -> c_int = |original| { duplicate(file, replaced, || original(file, replaced)) }
    fn dup3(file: c_int, replaced: c_int, flags: c_int) -> c_int = |original| {
        duplicate(file, replaced, || original(file, replaced, flags))
    }
    fn fclose(stream: *mut libc::FILE) -> c_int = |original| {
        close_file(keeping_errno(|| libc::fileno(stream)), true, || original(stream))
    }
}
