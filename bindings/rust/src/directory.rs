//! Reads data directories without changing them.

use std::path::Path;

use crate::call::{c_path, parse_json, text_output};
use crate::error::Result;
use crate::ffi;

/// Examines a node's data directory, also while the node runs. `dqlitepy_directory_inspect` in dqlitepy.h describes the report.
pub fn inspect_directory(path: impl AsRef<Path>) -> Result<serde_json::Value> {
    let path = c_path(path.as_ref())?;
    // SAFETY: the path lives through the call, which writes a string for us to free.
    parse_json(&unsafe { text_output(|out| ffi::dqlitepy_directory_inspect(path.as_ptr(), out)) }?)
}

/// Does what [`inspect_directory`] does, and in file mode also verifies every page.
pub fn verify_directory(path: impl AsRef<Path>) -> Result<serde_json::Value> {
    let path = c_path(path.as_ref())?;
    // SAFETY: the path lives through the call, which writes a string for us to free.
    parse_json(&unsafe { text_output(|out| ffi::dqlitepy_directory_verify(path.as_ptr(), out)) }?)
}

/// Writes the databases of a stopped data directory into plain SQLite files in the new or empty folder `target`. Damage is no
/// error, so check `complete` in the report, which `dqlitepy_directory_extract` in dqlitepy.h describes.
pub fn extract_directory(path: impl AsRef<Path>, target: impl AsRef<Path>) -> Result<serde_json::Value> {
    let (path, target) = (c_path(path.as_ref())?, c_path(target.as_ref())?);
    // SAFETY: the paths live through the call, which writes a string for us to free.
    parse_json(&unsafe { text_output(|out| ffi::dqlitepy_directory_extract(path.as_ptr(), target.as_ptr(), out)) }?)
}

/// Returns the members' addresses from a data directory, or from a file in the format of its cluster.yaml.
pub fn directory_addresses(path: impl AsRef<Path>) -> Result<Vec<String>> {
    let path = c_path(path.as_ref())?;
    // SAFETY: the path lives through the call, which writes a string for us to free.
    let addresses = unsafe { text_output(|out| ffi::dqlitepy_directory_addresses(path.as_ptr(), out)) }?;
    Ok(addresses.split(',').map(str::to_owned).collect())
}

/// Returns the comma-separated list with which a client or a connection reaches the cluster of a data directory, and no other.
/// `dqlitepy_directory_cluster` in dqlitepy.h describes it.
pub fn directory_cluster(path: impl AsRef<Path>) -> Result<String> {
    let path = c_path(path.as_ref())?;
    // SAFETY: the path lives through the call, which writes a string for us to free.
    unsafe { text_output(|out| ffi::dqlitepy_directory_cluster(path.as_ptr(), out)) }
}
