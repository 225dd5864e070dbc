//! Replaces `syscall`, through which Node.js and others make three of the calls that this library has to see.

use std::arch::naked_asm;
use std::ffi::{c_int, c_long};

use crate::closing::close_file;
use crate::kernel::enter;
use crate::reading::with_content;
use crate::status;

/// Replaces the C library's function of this name. All other calls jump to the kernel.
///
/// # Safety
/// As for that function.
#[unsafe(naked)]
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn syscall() {
    #[cfg(target_arch = "x86_64")]
    naked_asm!(
        "cmp edi, {0}", "je {watched}", "cmp edi, {1}", "je {watched}", "cmp edi, {2}", "je {watched}",
        "jmp {enter}",
        const libc::SYS_statx, const libc::SYS_close, const libc::SYS_copy_file_range,
        watched = sym watched, enter = sym enter,
    );
    #[cfg(target_arch = "aarch64")]
    naked_asm!(
        "cmp w0, #{0}", "b.eq 2f", "cmp w0, #{1}", "b.eq 2f", "cmp w0, #{2}", "b.eq 2f",
        "b {enter}",
        "2:", "b {watched}",
        const libc::SYS_statx, const libc::SYS_close, const libc::SYS_copy_file_range,
        watched = sym watched, enter = sym enter,
    );
}

unsafe extern "C" fn watched(number: c_int, file: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    // SAFETY: these are the program's arguments for that system call.
    unsafe {
        let call = || enter(number.into(), file, b, c, d, e, f);
        match number.into() {
            libc::SYS_statx => status::extended(file as c_int, b as _, c as _, d as _, e as _).into(),
            libc::SYS_close => close_file(file as c_int, true, || call() as c_int).into(),
            _ => with_content(file as c_int, libc::EBADF, || call() as isize) as c_long,
        }
    }
}
