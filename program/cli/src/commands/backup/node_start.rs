//! Lets a continuous backup wait for the first start of the node beside it.

use std::path::Path;
use std::thread;
use std::time::Duration;

use dqlitepy_backup::moment::Moment;
use dqlitepy_base::terminal;
use dqlitepy_connect as connect;

/// Gives a service that starts together with its backup the time to fill its data directory. The path may also be wrong.
pub(super) fn await_first_start(cluster: &str, timeout_ms: u32) {
    let marked = connect::Marker::read(cluster).and_then(|marker| marker.ok()?.file("dir"));
    let cluster = marked.as_deref().unwrap_or(cluster);
    let path = Path::new(cluster);
    let is_unused = || {
        let is_missing = cluster.contains('/') && !cluster.contains("://") && matches!(path.try_exists(), Ok(false));
        is_missing
            || (path.read_dir().is_ok()
                && dqlitepy::directory_addresses(dqlitepy_folder::data_directory(path)).is_err())
    };
    let (began, limit) = (Moment::now(), Duration::from_millis(timeout_ms.into()));
    // The directory gets its cluster id later than its addresses. Without the id, this process would back up any cluster that
    // takes the port later.
    let dir = || dqlitepy_folder::data_directory(path);
    let has_id = || dqlitepy::directory_cluster(dir()).is_ok_and(|it| connect::list::directory_id(&it).is_some());
    let is_joining = || dir().join("join").exists() && dqlitepy::directory_cluster(dir()).is_ok();
    if is_unused() {
        terminal::warn(&format!("Waiting up to {limit:?} for a node to start in {cluster}."));
    } else if is_joining() && !has_id() {
        terminal::warn(&format!("Waiting for the node in {cluster} to join its cluster."));
    } else {
        return;
    }
    while (began.elapsed() < limit || is_joining()) && !has_id() {
        thread::sleep(Duration::from_millis(200));
    }
}
