//! A node that runs in this process.

use std::path::Path;

use crate::connection::Connection;
use crate::error::{Error, Result, c_string, check};
use crate::ffi;

/// A node that runs in this process, until it is dropped.
#[derive(Debug)]
pub struct Node {
    handle: u64,
}

impl Node {
    /// Starts a node that is a cluster of its own.
    ///
    /// `id` is not 0 and the same at every start. `address` is the "host:port" at which others reach the node. `directory`
    /// holds its data and is created if it does not exist.
    pub fn start(id: u64, address: &str, directory: impl AsRef<Path>) -> Result<Self> {
        Self::start_member(id, address, directory, &[])
    }

    /// Starts a member of a cluster. `members` are the addresses of all members, the same list for each of them.
    pub fn start_member(id: u64, address: &str, directory: impl AsRef<Path>, members: &[&str]) -> Result<Self> {
        let directory = directory.as_ref();
        let path = directory
            .to_str()
            .ok_or_else(|| Error::invalid(format!("{} is not UTF-8", directory.display())))?;
        let path = c_string(path, "the directory's name")?;
        let members = c_string(&members.join(","), "the list of members")?;
        let address = c_string(address, "the address")?;
        let mut node = Self { handle: 0 };
        let (address, path, out) = (address.as_ptr(), path.as_ptr(), &raw mut node.handle);
        // SAFETY: the strings and the place for the handle live through the call.
        check(unsafe {
            if members.is_empty() {
                ffi::dqlitepy_node_create(id, address, path, out)
            } else {
                ffi::dqlitepy_node_create_with_cluster(id, address, path, members.as_ptr(), out)
            }
        })?;
        // SAFETY: the function takes any number. If it fails, dropping `node` gives the handle back.
        check(unsafe { ffi::dqlitepy_node_start(node.handle) })?;
        Ok(node)
    }

    /// Opens a database, which is created if it does not exist.
    pub fn open(&self, database: &str) -> Result<Connection> {
        let database = c_string(database, "the name of the database")?;
        let mut session = 0;
        // SAFETY: the string and the place for the handle live through the call.
        check(unsafe { ffi::dqlitepy_session_open(self.handle, database.as_ptr(), &raw mut session) })?;
        Ok(Connection::new(session))
    }

    /// Hands leadership and the vote over to other members, as a node should before it stops for long.
    pub fn handover(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_handover(self.handle) })
    }

    /// Stops the node and reports whether it stopped in time; dropping it does the same without a report.
    pub fn stop(self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_node_stop(self.handle) })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards; the function ignores 0.
        unsafe { ffi::dqlitepy_node_destroy(self.handle) };
    }
}
