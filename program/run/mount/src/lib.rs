//! A FUSE file system over a replicated folder (docs/internals/mount.md). Each open of a database gets a view, and all other files
//! pass through to the folder beneath.
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `mounting` | mounts and unmounts |
//! | `requests` | takes the kernel's requests, counts them, and gives each a thread |
//! | `content`, `locking` | read, write and close files; lock them |
//! | `opening`, `names` | open files; create, rename and remove them |
//! | `attributes`, `lookup` | change attributes; choose the inode for a name, and describe it |
//! | `held` | follows a database whose inode a process holds |
//! | `ordering` | tells `run --files` of each change |
//! | `caching` | decides which names and contents the kernel may keep |
//! | `restoring` | continues a restore in pieces |
//! | `tree` | the state of the file system |
//! | `locks`, `handle`, `nodes` | the locks of programs; open files; inodes |
//! | `connection` | one view, with its process and the kernel's caches |
//! | `measured` | the snapshots whose sizes `stat` has told |
//! | `replica`, `spool`, `gate`, `replacement` | a view's database; its WAL; its `-wal` and `-shm` files; a copy over a database |
//! | `warden`, `cover` | kill SQLite's processes after a crash; protect the files beneath |
//! | `table`, `tripwire`, `limits`, `processes`, `beneath`, `host` | the table of mounts, and other basics |

#![deny(unsafe_code)]

mod attributes;
mod beneath;
mod caching;
mod connection;
mod content;
mod cover;
mod gate;
mod handle;
mod held;
mod host;
mod limits;
mod locking;
mod locks;
mod lookup;
mod measured;
mod mounting;
mod names;
mod nodes;
mod opening;
mod ordering;
mod processes;
mod replacement;
mod replica;
mod requests;
mod restoring;
mod spool;
mod table;
#[cfg(test)]
mod tests;
mod tree;
mod tripwire;
mod warden;

pub use cover::{lock_if_prepared, uncover, unlock};
pub use host::Host;
pub use mounting::{Mount, check_rights, clear_dead_mount, is_mounted, try_mount};
pub use tripwire::Tripwire;
pub use warden::watch;
