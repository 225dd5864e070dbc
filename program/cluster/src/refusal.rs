//! Finds out whether the node of a directory refuses to serve because of another cluster. Its closed port cannot say so.

use std::path::Path;

use dqlitepy_connect::Marker;
use dqlitepy_folder::{data_directory, utf8};

/// Returns the cause and the remedy, if the CLUSTER argument names such a directory or its marker.
pub(super) fn of(cluster: &str) -> Option<String> {
    let named = match Marker::read(cluster) {
        Some(marker) => marker.ok()?.file("dir")?,
        None => cluster.to_owned(),
    };
    // The inspection reads the whole log.
    let dir = Some(data_directory(Path::new(&named))).filter(|it| it.join("replaced").exists())?;
    let report = dqlitepy::inspect_directory(utf8(&dir).ok()?).ok()?;
    let found = report["problems"]
        .as_array()?
        .iter()
        .find(|it| it["kind"] == "replaced")?;
    Some(format!(
        "{}. What to do: {}",
        found["problem"].as_str()?,
        found["advice"].as_str()?
    ))
}
