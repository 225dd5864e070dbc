//! Commits a transaction that writes to several replicated databases. The leader checks all parts before it stores the first.
//!
//! SQLite locks all files of a commit, and then writes and syncs one after the other. A locked file that has no changes gets no
//! sync. So the prepared parts are stored at the first of these signals, after each of which SQLite still reports an error:
//!
//! * the sync of the last locked file;
//! * the deletion of the super-journal;
//! * the second phase of any file, if there is no super-journal.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_int};
use std::{fs, ptr};

use parking_lot::Mutex;

use super::block;
use super::host::code;
use super::names;
use super::state::Inner;
use crate::error::{Error, Kind};
use crate::extension::File;
use crate::fork::PerProcess;

/// The files that have SQLite's exclusive lock, as the addresses of their connection and of their state.
static LOCKED: PerProcess<Mutex<Vec<(usize, usize)>>> = PerProcess::new();

thread_local! {
    /// The super-journal that this thread has opened through our VFS, and the connection whose parts wait for its deletion.
    static SUPER_JOURNAL: RefCell<(CString, Option<usize>)> = RefCell::default();
}

/// Runs `body` on `SUPER_JOURNAL`, unless the thread is ending.
fn with_super_journal<T: Default>(body: impl FnOnce(&mut (CString, Option<usize>)) -> T) -> T {
    SUPER_JOURNAL
        .try_with(|it| body(&mut it.borrow_mut()))
        .unwrap_or_default()
}

/// Lists a file that has got the exclusive lock.
///
/// # Safety
/// `file` is not borrowed, and stays valid until `leave`.
pub(super) unsafe fn enter(file: *mut Inner) {
    // SAFETY: the caller's promise.
    let inner = unsafe { &mut *file };
    if let (None, Some(connection)) = (inner.listed_under, inner.connection.address()) {
        inner.listed_under = Some(connection);
        LOCKED.get().lock().push((connection, file.expose_provenance()));
    }
}

pub(super) fn leave(inner: &mut Inner) {
    if inner.listed_under.take().is_some() {
        LOCKED
            .get()
            .lock()
            .retain(|(_, file)| *file != ptr::from_ref(inner).addr());
    }
}

/// Returns the locked files of a connection.
///
/// # Safety
/// SQLite is running a call of that connection on this thread, and none of its files is borrowed.
unsafe fn files_of<'a>(connection: Option<usize>) -> Vec<&'a mut Inner> {
    let locked = LOCKED.get().lock();
    let own = locked.iter().filter(|(owner, _)| Some(*owner) == connection);
    // SAFETY: a file is listed once, is valid meanwhile, and only its connection uses it.
    own.map(|(_, file)| unsafe { &mut *ptr::with_exposed_provenance_mut(*file) })
        .collect()
}

fn is_prepared(inner: &Inner) -> bool {
    inner.file.as_ref().is_ok_and(File::is_prepared)
}

/// Handles SQLITE_FCNTL_SYNC, which ends the writes of a commit or a rollback.
///
/// # Safety
/// SQLite is calling a method of `file`, which is not borrowed.
pub(super) unsafe fn first_phase(file: *mut Inner, super_journal: Option<&CStr>) -> c_int {
    // SAFETY: the caller's promise. Each borrow ends before the next begins.
    unsafe {
        let connection = (*file).listed_under;
        // The deletion of a super-journal that another VFS has opened would go unnoticed.
        let will_be_told = |name| {
            with_super_journal(|(opened, waiting)| {
                *waiting = connection.filter(|_| opened.as_c_str() == name);
                waiting.is_some()
            })
        };
        if files_of(connection).len() < 2 || !super_journal.is_none_or(will_be_told) {
            return (*file).commit();
        }
        let mut code = (*file).call(code::IOERR_WRITE, |file, host| {
            block::check(file, host)?;
            file.prepare().and_then(|()| file.sync(host)).map(|()| code::OK)
        });
        let files = files_of(connection);
        if code == code::OK && files.iter().all(|it| is_prepared(it)) {
            code = store(files);
        }
        after_failure(code, super_journal)
    }
}

/// Handles SQLITE_FCNTL_COMMIT_PHASETWO.
///
/// # Safety
/// As for `first_phase`.
pub(super) unsafe fn second_phase(file: *mut Inner) -> c_int {
    // SAFETY: the caller's promise. The first borrow ends before the second begins.
    unsafe {
        match store(files_of((*file).listed_under)) {
            code::OK => match (*file).commit() {
                code::OK => (*file).confirm(),
                failed => failed,
            },
            code::IOERR_FSYNC => code::IOERR_FSYNC,
            // The journal is gone, so SQLite must get an error that makes it drop its cache.
            _ => code::IOERR_WRITE,
        }
    }
}

pub(super) fn note_super_journal(name: &CStr) {
    with_super_journal(|noted| *noted = (name.to_owned(), None));
}

/// Stores the prepared parts if `name` is their super-journal.
///
/// # Safety
/// SQLite is calling xDelete with a sync of the directory. A rollback deletes the super-journal without that sync.
pub(super) unsafe fn before_deletion(name: &CStr) -> c_int {
    let connection = with_super_journal(|(opened, waiting)| waiting.take_if(|_| opened.as_c_str() == name));
    // SAFETY: SQLite deletes a super-journal within the call that has opened it.
    after_failure(store(unsafe { files_of(connection) }), Some(name))
}

/// Stores the prepared parts one after the other, and discards the rest after a failure.
fn store(mut files: Vec<&mut Inner>) -> c_int {
    files.retain(|it| is_prepared(it));
    let (mut code, has_parts) = (code::OK, files.len() > 1);
    for (stored, inner) in files.into_iter().enumerate() {
        if code != code::OK {
            inner.file.iter_mut().for_each(File::fail);
            continue;
        }
        // An interrupt must not leave the transaction half done.
        let ignored = inner.interrupt_flag.take_if(|_| has_parts);
        code = inner.call(code::IOERR_WRITE, |file, host| match file.commit_prepared(host) {
            Err(error) if stored > 0 => Err(Error::new(
                Kind::Unknown,
                format!("the transaction was committed to {stored} of its other databases; check them before you repeat it. In this one: {error}"),
            )),
            result => result.map(|()| code::OK),
        });
        inner.interrupt_flag = inner.interrupt_flag.take().or(ignored);
    }
    code
}

/// Removes the super-journal of a failed commit, unless a plain file needs it for its rollback. Returns `code`.
fn after_failure(code: c_int, super_journal: Option<&CStr>) -> c_int {
    // SAFETY: the name is a string.
    let is_ours = |name| CStr::from_bytes_with_nul(name).is_ok_and(|it| unsafe { names::is_ours(it.as_ptr()) });
    let Some(path) = super_journal.filter(|_| code != code::OK).map(names::path_of) else {
        return code;
    };
    let journals = fs::read(path).unwrap_or_default();
    if !journals.is_empty() && journals.split_inclusive(|byte| *byte == 0).all(is_ours) {
        // A file that stays does no harm.
        let _ = fs::remove_file(path);
    }
    code
}
