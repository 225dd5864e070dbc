//! Implements the `Opener` trait on top of the arguments that SQLite passes to the VFS's xOpen method.

use std::ffi::{c_char, c_int};

use super::host::{Api, RawFile, RawVfs, code, flag};
use crate::settings::Opener;

/// The arguments that SQLite passes to the VFS's xOpen method for a main database. They are valid until the file is closed.
#[derive(Clone, Copy)]
pub(super) struct Opening {
    pub(super) api: Api,
    pub(super) former: *mut RawVfs,
    pub(super) name: *const c_char,
    pub(super) flags: c_int,
}

impl Opening {
    /// Opens the ordinary file in the room of `file`. Returns false if that has failed, and the room holds no open file.
    ///
    /// # Safety
    /// `file` is the room that SQLite has passed with these arguments, and nothing in it is borrowed.
    pub(super) unsafe fn open_ordinary(&self, file: *mut RawFile) -> bool {
        let mut granted = 0;
        // SAFETY: the caller's promise. As SQLite does, this closes the file if a failed xOpen has set its methods.
        unsafe {
            (*file).methods = std::ptr::null();
            let is_open = ((*self.former).open)(self.former, self.name, file, self.flags, &raw mut granted) == code::OK;
            if !is_open && let Some(methods) = (*file).methods.as_ref() {
                (methods.close)(file);
            }
            is_open
        }
    }
}

impl Opener for Opening {
    fn may_create(&self) -> bool {
        self.flags & flag::CREATE != 0
    }

    fn read_start(&self, length: usize) -> Option<Vec<u8>> {
        let (mut bytes, mut granted) = (vec![0; length], 0);
        // SAFETY: see the type. The file has zeroed, aligned room of the size that its VFS asks for. As SQLite does, this closes it
        // whenever xOpen has set its methods.
        unsafe {
            let mut room = vec![0_u128; ((*self.former).file_size as usize).div_ceil(size_of::<u128>())];
            let (file, flags) = (room.as_mut_ptr().cast::<RawFile>(), flag::READONLY | flag::MAIN_DB);
            let opened = ((*self.former).open)(self.former, self.name, file, flags, &raw mut granted);
            let methods = (*file).methods;
            (!methods.is_null()).then_some(())?;
            let is_read =
                opened == code::OK && ((*methods).read)(file, bytes.as_mut_ptr(), length as c_int, 0) == code::OK;
            ((*methods).close)(file);
            is_read.then_some(bytes)
        }
    }

    fn warn(&self, message: &str) {
        self.api.warn(message);
    }
}
