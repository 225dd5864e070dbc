//! Exports the functions that give a node native SQLite extensions.

use std::ffi::{c_char, c_int};
use std::path::Path;

use crate::engine::extensions::{Entry, Extension};
use crate::error::{Error, Result};
use crate::ffi::guard::guard_on;
use crate::ffi::options::configure;
use crate::ffi::{args, dqlitepy_handle, object};
use crate::node::Node;

/// The entry point of a SQLite extension, cast to this type as for sqlite3_auto_extension. Its real type is
/// `int (*)(sqlite3 *, char **, const sqlite3_api_routines *)`.
pub type dqlitepy_extension_entry = Option<unsafe extern "C" fn()>;

/// Runs the foreign code only for a node that can take it, and without that node's lock.
fn add(handle: dqlitepy_handle, load: impl FnOnce() -> Result<Extension>) -> Result<()> {
    let node = object::<Node>(handle)?;
    node.configure(|_| Ok(()))?;
    let extension = load()?;
    node.configure(|config| config.options.extensions.add(extension))
}

/// Loads a SQLite extension, whose functions, collations and virtual tables then serve all statements that this node runs. Give
/// every member the same extensions, 16 at most. See docs/using/node-extensions.md.
///
/// The code is never unloaded, and its crash ends the process. It must not call this library.
///
/// The entry point runs on the event loop for each connection, sees an empty database, and cannot write. It cannot replace
/// the authorizer, trim, instr, replace or unhex. Functions run on the thread pool. A statement fails with DQLITEPY_SQL + 4
/// if its function ends the caller's transaction, leaves its own open, or begins one inside a write.
///
/// @param handle a node that is not running
/// @param path NUL-terminated UTF-8 absolute path; the suffix ".so" is optional
/// @param entry_point NUL-terminated name of the function that initializes it, or NULL to derive that from the path as SQLite does
/// @note Blocks while the file is loaded and tried on an empty database.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (with the loader's or the extension's message), DQLITEPY_NOTFOUND (handle) or
///   DQLITEPY_MISUSE (the node is running)
///
/// # Safety
/// `path` and `entry_point` are NULL or NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_add_extension(
    handle: dqlitepy_handle,
    path: *const c_char,
    entry_point: *const c_char,
) -> c_int {
    guard_on(handle, || {
        add(handle, || {
            // SAFETY: the caller's promise.
            let text = |pointer, name| unsafe { args::text(pointer, name) };
            let entry_point = (!entry_point.is_null()).then(|| text(entry_point, "entry_point"));
            Extension::load(Path::new(text(path, "path")?), entry_point.transpose()?)
        })
    })
}

/// Like dqlitepy_node_add_extension, for an extension that is part of the program. It must call SQLite only through the table that
/// its entry point receives, as code does that includes sqlite3ext.h. See examples/c/function.c.
///
/// @param handle a node that is not running
/// @param name NUL-terminated UTF-8 of 1 to 100 bytes, by which the members are compared; include a version
/// @param entry is called now, and later for each connection on any thread
/// @note Blocks while the extension is tried on an empty database.
/// @return as dqlitepy_node_add_extension
///
/// # Safety
/// `name` is NULL or a NUL-terminated string. `entry` is NULL, or an entry point that stays valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_add_linked_extension(
    handle: dqlitepy_handle,
    name: *const c_char,
    entry: dqlitepy_extension_entry,
) -> c_int {
    guard_on(handle, || {
        add(handle, || {
            let entry = entry.ok_or_else(|| Error::invalid("entry is NULL"))?;
            // SAFETY: the caller's promise.
            unsafe {
                Extension::linked(
                    args::text(name, "name")?,
                    std::mem::transmute::<unsafe extern "C" fn(), Entry>(entry),
                )
            }
        })
    })
}

/// Sets whether restricted sessions, and clients whose certificate allows only reading, can use the node's extensions (default: 0).
/// An extension's functions may read or write files, whoever calls them.
///
/// Prefer dqlitepy_node_set_option with the key "reader_extensions".
///
/// @param handle a node that is not running
/// @param enabled 0 to disable, any other value to enable
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_reader_extensions(handle: dqlitepy_handle, enabled: c_int) -> c_int {
    configure(handle, |config| {
        config.options.extensions.serve_readers = Some(enabled != 0);
        Ok(())
    })
}
