//! Provides the hash tables in which the engine finds its databases by name. vendor/glue/vfs/vfs_glue.h declares and documents
//! these functions.
//!
//! That header declares them as hidden, so the library does not export them.

use std::collections::HashMap;
use std::ffi::c_void;
use std::{ptr, slice};

use parking_lot::Mutex;

use crate::engine::boundary::{or_default, or_fail_node};
use crate::memory;

/// A hash table from names to C pointers (`struct glue_names` in C). It needs its own mutex, because threads that run statements
/// look up files without holding the event loop's lock.
#[derive(Default)]
struct Names(Mutex<HashMap<Box<[u8]>, *mut c_void>>);

// SAFETY: no other symbol begins with glue_names_.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_names_put(names: *mut *mut Names, name: *const u8, size: usize, value: *mut c_void) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes `size` bytes, and a place with NULL or a table. No other thread looks for a name before the first
        // one exists.
        let (names, name) = unsafe {
            if (*names).is_null() {
                *names = Box::into_raw(Box::default());
            }
            (&**names, slice::from_raw_parts(name, size))
        };
        let mut table = names.0.lock();
        match (table.try_reserve(1), memory::copy(name, "a name")) {
            (Ok(()), Ok(name)) => {
                table.insert(name, value);
                true
            }
            _ => false,
        }
    })
}

// SAFETY: as above.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_names_get(names: Option<&Names>, name: *const u8, size: usize) -> *mut c_void {
    or_fail_node(|| {
        // SAFETY: the glue passes `size` bytes.
        let name = unsafe { slice::from_raw_parts(name, size) };
        let found = names.and_then(|names| names.0.lock().get(name).copied());
        found.unwrap_or(ptr::null_mut())
    })
}

// SAFETY: as above.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_names_remove(names: &Names, name: *const u8, size: usize) {
    or_fail_node(|| {
        // SAFETY: the glue passes `size` bytes.
        names.0.lock().remove(unsafe { slice::from_raw_parts(name, size) });
    });
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_names_free(names: Option<Box<Names>>) {
    or_default(|| {
        drop(names);
    });
}
