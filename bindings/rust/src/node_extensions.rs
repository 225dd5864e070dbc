//! Gives a node native SQLite extensions (docs/using/node-extensions.md).

use std::ffi::{c_char, c_int, c_void};
use std::path::Path;

use crate::call::{c_path, c_string, check, or_null};
use crate::error::Result;
use crate::ffi;
use crate::node::Node;

/// The entry point of a SQLite extension. It gets a `sqlite3`, a place for an error message, and a `sqlite3_api_routines`.
pub type ExtensionEntry = unsafe extern "C" fn(*mut c_void, *mut *mut c_char, *const c_void) -> c_int;

impl Node {
    /// Loads an extension from an absolute path, before the start. Without `entry_point` its name is derived from the path.
    ///
    /// # Safety
    /// The file must be a sound SQLite extension: its code runs in this process.
    pub unsafe fn add_extension(&self, path: impl AsRef<Path>, entry_point: Option<&str>) -> Result<()> {
        let path = c_path(path.as_ref())?;
        let entry_point = entry_point.map(|name| c_string(name, "the entry point")).transpose()?;
        // SAFETY: the strings live through the call, and the caller vouches for the file.
        check(unsafe { ffi::dqlitepy_node_add_extension(self.handle, path.as_ptr(), or_null(entry_point.as_ref())) })
    }

    /// Adds an extension that is part of this program, before the start. Members are compared by `name`.
    ///
    /// # Safety
    /// `entry` must be sound on any thread, and may call SQLite only through the routines that it gets.
    pub unsafe fn add_linked_extension(&self, name: &str, entry: ExtensionEntry) -> Result<()> {
        let name = c_string(name, "the name of the extension")?;
        // SAFETY: the string lives through the call, and the library casts the function back.
        check(unsafe {
            let entry = std::mem::transmute::<ExtensionEntry, unsafe extern "C" fn()>(entry);
            ffi::dqlitepy_node_add_linked_extension(self.handle, name.as_ptr(), Some(entry))
        })
    }

    /// Sets whether restricted connections and clients that may only read can use the extensions (default: false).
    pub fn set_reader_extensions(&self, enabled: bool) -> Result<()> {
        self.set_option("reader_extensions", &enabled.to_string())
    }
}
