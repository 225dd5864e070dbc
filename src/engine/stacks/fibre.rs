//! Announces switches of stacks to the address sanitizer, which otherwise cannot clean a stack after a failed assertion's longjmp.
//!
//! corosensei's own feature for this leaks a fake stack in each call. The thread sanitizer sees an ordinary nested call.

use std::ffi::c_void;
use std::mem::transmute;

type Start = unsafe extern "C" fn(fake_stack: *mut usize, bottom: usize, size: usize);
type Finish = unsafe extern "C" fn(fake_stack: usize, old_bottom: *mut usize, old_size: *mut usize);

/// Describes the one of two stacks on which the thread is not running.
#[derive(Default)]
pub(super) struct Fibre {
    sanitizer: Option<(Start, Finish)>,
    bottom: usize,
    size: usize,
    /// Where the sanitizer keeps that stack's variables; 0 before its first use.
    fake_stack: usize,
    /// The same for the stack that a switch is leaving.
    left_fake_stack: usize,
}

fn find_sanitizer() -> Option<(Start, Finish)> {
    // SAFETY: the names are strings, and the types match sanitizer/common_interface_defs.h.
    unsafe {
        let start = libc::dlsym(libc::RTLD_DEFAULT, c"__sanitizer_start_switch_fiber".as_ptr());
        let finish = libc::dlsym(libc::RTLD_DEFAULT, c"__sanitizer_finish_switch_fiber".as_ptr());
        transmute::<*mut c_void, Option<Start>>(start).zip(transmute::<*mut c_void, Option<Finish>>(finish))
    }
}

impl Fibre {
    pub(super) fn new(bottom: usize, size: usize) -> Self {
        Self {
            sanitizer: cfg!(sanitized).then(find_sanitizer).flatten(),
            bottom,
            size,
            ..Self::default()
        }
    }

    pub(super) fn start_switch(&mut self) {
        if let Some((start, _)) = self.sanitizer {
            // SAFETY: the function writes only to the field, and ends the process if it is called out of turn.
            unsafe { start(&raw mut self.left_fake_stack, self.bottom, self.size) };
        }
    }

    pub(super) fn finish_switch(&mut self) {
        if let Some((_, finish)) = self.sanitizer {
            // SAFETY: as above. The fake stack is 0, or the sanitizer has given it up for this stack.
            unsafe { finish(self.fake_stack, &raw mut self.bottom, &raw mut self.size) };
            self.fake_stack = self.left_fake_stack;
        }
    }
}
