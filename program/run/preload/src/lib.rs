//! The library that `dqlitepy run` puts into `LD_PRELOAD` (docs/internals/run.md).
//!
//! | module | job |
//! | --- | --- |
//! | `loader` | replaces `dlopen` and `sqlite3_open*`, to notice each copy of SQLite |
//! | `java` | reaches the SQLite inside Xerial's JDBC driver |
//! | `vfs` | loads the extension into a SQLite, and asks `run` about each database below the folder |
//! | `file`, `barrier` | wrap an open replicated database; hold its commits back for `--files` |
//! | `files` | replaces `unlink`, `rename` and `link` |
//! | `opening`, `reading`, `closing`, `status`, `numbered` | replace `open`, `read`, `close`, `stat` and `syscall`, for copies of databases |
//! | `superseded` | fills an open, empty file whose path has got a database |
//! | `locking` | replaces `flock`, `fcntl` and `lockf` |
//! | `names` | replaces `access`, `opendir` and `mkdir`, so that they see the other hosts' changes |
//! | `memory` | allocates in a way that is safe in a signal handler |
//! | `link` | reads the settings, and talks to `run` |
//! | `symbols`, `kernel`, `sqlite` | declare what is used of the dynamic linker, the kernel and SQLite |

mod barrier;
mod closing;
mod file;
mod files;
mod java;
mod kernel;
mod link;
mod loader;
mod locking;
mod memory;
mod names;
mod numbered;
mod opening;
mod reading;
mod sqlite;
mod status;
mod superseded;
mod symbols;
#[cfg(test)]
mod tests;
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
            if link::settings().is_some() {
                closing::close_at_exit();
            }
            // The standard input is read by the C library's inner functions.
            let _ = reading::complete(libc::STDIN_FILENO);
        });
    }
    prepare
};
