//! Makes system calls without the C library, whose functions this library replaces. All of this is safe in a signal handler.

use std::arch::naked_asm;
use std::ffi::{CStr, c_char, c_int, c_long};
use std::io::Write;

pub(crate) type PathBuffer = [u8; libc::PATH_MAX as usize];

/// Does what the C library's `syscall` does. It has no stack frame, so that `clone` and `vfork` work through it.
///
/// # Safety
/// As for that system call.
#[unsafe(naked)]
pub(crate) unsafe extern "C" fn enter(_: c_long, _: usize, _: usize, _: usize, _: usize, _: usize, _: usize) -> c_long {
    #[cfg(target_arch = "x86_64")]
    naked_asm!(
        ".cfi_startproc",
        "mov rax, rdi", "mov rdi, rsi", "mov rsi, rdx", "mov rdx, rcx", "mov r10, r8", "mov r8, r9", "mov r9, [rsp + 8]",
        "syscall",
        "cmp rax, -4095", "jae 2f",
        "ret",
        "2:", "neg eax", "mov edi, eax", "jmp {fail}",
        ".cfi_endproc",
        fail = sym fail,
    );
    #[cfg(target_arch = "aarch64")]
    naked_asm!(
        ".cfi_startproc",
        "mov w8, w0", "mov x0, x1", "mov x1, x2", "mov x2, x3", "mov x3, x4", "mov x4, x5", "mov x5, x6",
        "svc #0",
        "cmn x0, #4095", "b.cs 2f",
        "ret",
        "2:", "neg w0, w0", "b {fail}",
        ".cfi_endproc",
        fail = sym fail,
    );
}

/// Makes a system call with up to six integers or pointers.
macro_rules! system_call {
    ($number:ident, $($argument:expr),*) => {{
        #[allow(clippy::unnecessary_cast, reason = "the arguments have various types")]
        let words = [$($argument as usize,)* 0, 0, 0, 0, 0];
        $crate::kernel::enter(libc::$number, words[0], words[1], words[2], words[3], words[4], words[5])
    }};
}
pub(crate) use system_call;

pub(crate) fn errno() -> c_int {
    // SAFETY: errno belongs to this thread.
    unsafe { *libc::__errno_location() }
}

pub(crate) fn set_errno(errno: c_int) {
    // SAFETY: as above.
    unsafe { *libc::__errno_location() = errno };
}

/// Sets errno, and returns -1.
pub(crate) extern "C" fn fail(errno: c_int) -> c_long {
    set_errno(errno);
    -1
}

/// Runs `body`, and puts errno back.
pub(crate) fn keeping_errno<T>(body: impl FnOnce() -> T) -> T {
    let before = errno();
    let result = body();
    set_errno(before);
    result
}

/// Returns what `fstatat` finds, or its errno.
pub(crate) fn status(at: c_int, path: *const c_char, flags: c_int) -> Result<libc::stat, c_int> {
    // SAFETY: zeros are a valid `stat`, which has the kernel's layout on 64-bit systems. The kernel checks the path's address.
    unsafe {
        let mut found: libc::stat = std::mem::zeroed();
        match system_call!(SYS_newfstatat, at, path, &raw mut found, flags) {
            0 => Ok(found),
            _ => Err(errno()),
        }
    }
}

pub(crate) fn status_of(descriptor: c_int) -> Option<libc::stat> {
    status(descriptor, c"".as_ptr(), libc::AT_EMPTY_PATH).ok()
}

/// Returns the path of an open file.
pub(crate) fn path_of(descriptor: c_int, buffer: &mut PathBuffer) -> Option<&[u8]> {
    let mut link = [0_u8; 32];
    write!(&mut link[..], "/proc/self/fd/{descriptor}").ok()?;
    // SAFETY: the link is a string, and the buffer has that length.
    let length = unsafe {
        system_call!(
            SYS_readlinkat,
            libc::AT_FDCWD,
            link.as_ptr(),
            buffer.as_mut_ptr(),
            buffer.len()
        )
    };
    buffer.get(..usize::try_from(length).ok()?)
}

/// Calls `visit` with each open descriptor, or with the standard output if they cannot be listed.
pub(crate) fn each_descriptor(mut visit: impl FnMut(c_int)) {
    const LENGTH: usize = std::mem::offset_of!(libc::dirent64, d_reclen);
    const NAME: usize = std::mem::offset_of!(libc::dirent64, d_name);
    let number = |name: &[u8]| {
        CStr::from_bytes_until_nul(name)
            .ok()?
            .to_str()
            .ok()?
            .parse::<c_int>()
            .ok()
    };
    let mut buffer = [0_u8; 1024];
    // SAFETY: the path is a string, the buffer has that length, and the new descriptor has no other owner.
    unsafe {
        let list = system_call!(SYS_openat, libc::AT_FDCWD, c"/proc/self/fd".as_ptr(), libc::O_CLOEXEC);
        if list < 0 {
            return visit(libc::STDOUT_FILENO);
        }
        while let filled @ 1.. = system_call!(SYS_getdents64, list, buffer.as_mut_ptr(), buffer.len()) {
            let mut rest = &buffer[..filled as usize];
            while rest.len() > NAME {
                if let Some(descriptor) = number(&rest[NAME..]) {
                    visit(descriptor);
                }
                rest = &rest[usize::from(u16::from_ne_bytes([rest[LENGTH], rest[LENGTH + 1]]))..];
            }
        }
        system_call!(SYS_close, list);
    }
}

/// Splits a path into its longest beginning that exists, made absolute and free of symbolic links, and the rest.
pub(crate) fn locate<'a>(
    at: c_int,
    path: &'a CStr,
    follows: bool,
    buffer: &'a mut PathBuffer,
) -> Option<[&'a [u8]; 2]> {
    let (path, mut flags) = (path.to_bytes(), if follows { 0 } else { libc::O_NOFOLLOW });
    let mut end = path.len();
    loop {
        let beginning = if end == 0 { b"." } else { &path[..end] };
        *buffer.get_mut(beginning.len())? = 0;
        buffer[..beginning.len()].copy_from_slice(beginning);
        // SAFETY: the buffer holds a string. Closing a descriptor of O_PATH releases none of the process's locks.
        unsafe {
            let opened = system_call!(SYS_openat, at, buffer.as_ptr(), flags | libc::O_PATH | libc::O_CLOEXEC);
            if opened >= 0 {
                let found = path_of(opened as c_int, buffer);
                system_call!(SYS_close, opened);
                return Some([found?, &path[end..]]);
            }
        }
        if end == 0 || ![libc::ENOENT, libc::ENOTDIR].contains(&errno()) {
            return None;
        }
        (end, flags) = (
            path[..end - 1]
                .iter()
                .rposition(|byte| *byte == b'/')
                .map_or(0, |slash| slash + 1),
            0,
        );
    }
}
