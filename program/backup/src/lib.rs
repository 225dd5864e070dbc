//! Backs up a cluster to a store, and restores it.
//!
//! A *history* is one full copy of a database and the changes after it. Each of its files is a *step*, which stores one
//! *state* of the database. A state is *confirmed* whenever the backup sees that the database still has it, and a *mark*
//! records that in the store. docs/internals/backup-format.md specifies these files.
//!
//! A part uses only the rows below its own.
//!
//! | part | job |
//! | --- | --- |
//! | `continuous`, `restore` | follows a cluster; brings states back |
//! | `writing` | writes and deletes histories |
//! | `archive` | lists, reads and verifies histories |
//! | `ownership` | decides which cluster may write |
//! | `cluster` | reads from the cluster |
//! | `format` | names, compresses and encrypts files |
//! | `store` | keeps files in a folder or a bucket |
//! | `moment`, `temporary`, `time_arguments` | monotonic time; temporary files; times as users write them |
//! | `clock`, `progress`, `variation` | wall time; callbacks for progress; rules that tests leave out |

#![forbid(unsafe_code)]

pub mod archive;
pub mod clock;
pub mod cluster;
pub mod continuous;
pub mod format;
pub mod moment;
pub mod ownership;
pub mod progress;
pub mod restore;
pub mod store;
pub mod temporary;
#[cfg(test)]
mod tests;
pub mod time_arguments;
mod variation;
pub mod writing;
