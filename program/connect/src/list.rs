//! Builds and takes apart the list that `prepare` returns. Besides addresses, it has entries with `=` that identify the cluster.

use dqlitepy::ErrorKind;
use dqlitepy_base::failure::Result;

/// Returns the list of the directory that a marker or a configuration file names. Returns None if the node has never started
/// here; the caller then uses the file's own addresses.
pub fn stored(dir: &str) -> Result<Option<String>> {
    match dqlitepy::directory_cluster(dir) {
        Err(error) if error.kind() == ErrorKind::Invalid => Ok(None),
        list => Ok(Some(list?)),
    }
}

/// Adds the cluster's identity to a directory's list. Without any id, the process stays with the first cluster that it uses.
pub fn identified(list: &str, pinned: Option<&str>) -> String {
    match pinned {
        Some(id) => format!("{list},cluster_id={id}"),
        None if list.contains('=') => list.to_owned(),
        None => format!("{list},member=first"),
    }
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

pub fn addresses(list: &str) -> Vec<&str> {
    entries(list).filter(|entry| !entry.contains('=')).collect()
}

/// Returns a list for the same cluster with other addresses.
pub fn with_addresses(list: &str, addresses: &[&str]) -> String {
    let ids: Vec<&str> = entries(list).filter(|entry| entry.contains('=')).collect();
    [addresses, &ids].concat().join(",")
}

/// Returns a list that leads to the cluster even if it was made from a copy of a member's directory.
pub fn accepting_copy(list: &str) -> String {
    let kept: Vec<&str> = entries(list).filter(|entry| !entry.starts_with("lock=")).collect();
    kept.join(",")
}

/// Returns true if a pin or a data directory's id says which cluster the list means.
pub fn names_cluster(list: &str) -> bool {
    directory_id(list).is_some() || entries(list).any(|entry| entry.starts_with("cluster_id="))
}

/// Returns the cluster id of the data directory from which the list was made.
pub fn directory_id(list: &str) -> Option<&str> {
    entries(list).find_map(|entry| Some(entry.strip_prefix("member=")?.split_once('@')?.1))
}
