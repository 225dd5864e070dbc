//! Takes apart the list that `prepare` returns. Besides addresses, it has entries with `=` that identify the cluster.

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

/// Returns the cluster id of the data directory from which the list was made.
pub fn directory_id(list: &str) -> Option<&str> {
    entries(list).find_map(|entry| Some(entry.strip_prefix("member=")?.split_once('@')?.1))
}
