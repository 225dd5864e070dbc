//! Replaces `sqlite3_open*` and `dlopen`, to notice each copy of SQLite that exports its functions.
//!
//! Adapting a SQLite initializes it, after which the program's `sqlite3_config` fails. So that waits for the first
//! `sqlite3_open*`, unless the program can reach SQLite without passing this library.

use std::arch::naked_asm;
use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;

use crate::sqlite::{CANTOPEN, text};
use crate::symbols::{Address, DLOPEN, Scope, guarded, original_dlopen};
use crate::{java, link, vfs};

/// Exports a function of up to four arguments that calls `$choose(first argument, return address)` and then jumps to the result.
/// The jump keeps the return address, from which `dlopen` takes the caller's search path.
macro_rules! redirect {
    ($name:ident, $choose:path) => {
        /// Replaces the function of this name.
        ///
        /// # Safety
        /// As for that function.
        #[unsafe(naked)]
        #[unsafe(no_mangle)]
        pub(crate) unsafe extern "C" fn $name() {
            // The arguments are saved and restored, and the stack is aligned for the call.
            #[cfg(target_arch = "x86_64")]
            naked_asm!(
                "push rdi", "push rsi", "push rdx", "push rcx", "push rax",
                "mov rsi, [rsp + 40]",
                "call {choose}",
                "pop rcx", "pop rcx", "pop rdx", "pop rsi", "pop rdi",
                "jmp rax",
                choose = sym $choose,
            );
            #[cfg(target_arch = "aarch64")]
            naked_asm!(
                "stp x29, x30, [sp, #-48]!", "mov x29, sp", "stp x0, x1, [sp, #16]", "stp x2, x3, [sp, #32]",
                "mov x1, x30",
                "bl {choose}",
                "mov x16, x0",
                "ldp x2, x3, [sp, #32]", "ldp x0, x1, [sp, #16]", "ldp x29, x30, [sp], #48",
                "br x16",
                choose = sym $choose,
            );
        }
    };
}

redirect!(dlopen, choose_dlopen);
redirect!(sqlite3_open, choose_open);
redirect!(sqlite3_open16, choose_open16);
redirect!(sqlite3_open_v2, choose_open_v2);

extern "C" fn choose_open(_: *const c_char, caller: *const c_void) -> *const c_void {
    choose_sqlite(c"sqlite3_open", caller)
}

extern "C" fn choose_open16(_: *const c_char, caller: *const c_void) -> *const c_void {
    choose_sqlite(c"sqlite3_open16", caller)
}

extern "C" fn choose_open_v2(_: *const c_char, caller: *const c_void) -> *const c_void {
    choose_sqlite(c"sqlite3_open_v2", caller)
}

/// Finds the function that the caller would have reached without this library, and adapts its SQLite.
fn choose_sqlite(name: &CStr, caller: *const c_void) -> *const c_void {
    /// A program has found the name with `dlsym`, although no SQLite is loaded.
    unsafe extern "C" fn no_sqlite(_: *const c_char, connection: *mut *mut c_void) -> c_int {
        // SAFETY: the second argument of each of these functions is the place for the connection.
        unsafe { *connection = ptr::null_mut() };
        CANTOPEN
    }
    let find = || {
        // After RTLD_LOCAL only the caller sees its SQLite. After a tail call the caller is unknown.
        let found = (Scope::NEXT.find(name))
            .or_else(|| Scope::around(caller)?.find(name))
            .or_else(|| Scope::all().find_map(|scope| scope.find(name)))?;
        guarded(None, || Scope::around(found.as_ptr()).map(vfs::adapt_exported));
        Some(found)
    };
    guarded(None, find).map_or(no_sqlite as *const c_void, |found| found.as_ptr())
}

extern "C" fn choose_dlopen(name: *const c_char, caller: *const c_void) -> *const c_void {
    // SAFETY: the name is NULL or a string.
    let name = unsafe { text(name) }.filter(|_| link::settings().is_some());
    let is_watched = name.is_some_and(|name| guarded(false, || can_load_for(name.to_bytes(), caller)));
    let original = DLOPEN.get().filter(|_| !is_watched);
    original.map_or(load_and_adapt as *const c_void, |it: Address| it.as_ptr())
}

/// Returns whether the file may be a SQLite, and `dlopen` finds the same file for this library as for the caller.
fn can_load_for(name: &[u8], caller: *const c_void) -> bool {
    // $ORIGIN is the caller's folder.
    if name.contains(&b'$') || name.contains(&b'/') {
        return !name.contains(&b'$');
    }
    if !name.windows(6).any(|part| part.eq_ignore_ascii_case(b"sqlite")) {
        return false;
    }
    // The dynamic linker takes the executable for a caller outside all objects.
    let callers = Scope::around(caller).or_else(|| Scope::loaded(c""));
    let own = Scope::around(can_load_for as *const c_void);
    let [callers, own] = [callers, own].map(|scope| {
        let folders = scope.map(Scope::search_path).unwrap_or_default().into_iter();
        let mut files = folders.map(|it| Path::new(OsStr::from_bytes(it.as_bytes())).join(OsStr::from_bytes(name)));
        files.find(|file| file.exists())
    });
    callers == own
}

unsafe extern "C" fn load_and_adapt(name: *const c_char, flags: c_int) -> *mut c_void {
    // SAFETY: these are the program's arguments.
    let scope = Scope(unsafe { original_dlopen(name, flags) });
    if !scope.0.is_null() {
        guarded((), || {
            // RTLD_DEEPBIND, which PHP uses, bypasses the replaced functions. So does a `dlsym` on SQLite's own handle.
            match scope.find(c"sqlite3_open").and_then(|it| Scope::around(it.as_ptr())) {
                Some(sqlite) if flags & libc::RTLD_DEEPBIND != 0 || sqlite.0 == scope.0 => vfs::adapt_exported(sqlite),
                Some(_) => {}
                None => java::watch_driver(scope),
            }
        });
    }
    scope.0
}
