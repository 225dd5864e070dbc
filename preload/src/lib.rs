//! The library that `dqlitepy run` puts into `LD_PRELOAD` (docs/internals/run.md).
//!
//! | module | job |
//! | --- | --- |
//! | `loader` | replaces `dlopen` and `sqlite3_open*`, to notice each copy of SQLite |
//! | `java` | reaches the SQLite inside Xerial's JDBC driver |
//! | `vfs` | loads the extension into a SQLite, and asks `run` about each database below the folder |
//! | `file` | wraps an open replicated database |
//! | `files` | replaces `unlink`, `rename` and `link` |
//! | `link` | reads the settings, and talks to `run` |
//! | `symbols`, `sqlite` | declare what is used of the dynamic linker and of SQLite |

mod file;
mod files;
mod java;
mod link;
mod loader;
mod sqlite;
mod symbols;
mod vfs;

use dqlitepy_run_protocol as protocol;

// The unwinder is linked statically. The system's libgcc_s would otherwise take the place of a newer one that the program brings.
#[link(name = "gcc_eh", kind = "static", modifiers = "-bundle,+whole-archive")]
unsafe extern "C" {}

/// Runs before the program's `main`, which may clear its environment, or call `unlink` in a signal handler.
#[used]
#[unsafe(link_section = ".init_array")]
static PREPARE: extern "C" fn() = {
    extern "C" fn prepare() {
        symbols::guarded((), || {
            link::settings();
            files::find_originals();
            loader::FOPEN.get();
        });
    }
    prepare
};
