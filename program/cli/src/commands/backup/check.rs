//! `dqlitepy status --check --backup STORE`: reports a stale store as a fault.

use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_backup::archive::freshness::{Staleness, judge};
use dqlitepy_backup::cluster::source::{Remote, Source};
use dqlitepy_backup::store;
use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::warn;
use dqlitepy_cluster::Finding;
use dqlitepy_connect::{self as connect, Cluster};

/// A running backup gets this long to store a database that is new, or has just changed after a long rest.
const PATIENCE: Duration = Duration::from_secs(3);

/// Returns the store's fault, and shows its remedy. It fails only for a wrong argument or an interrupt.
pub(crate) fn check_store(cluster: &Cluster, store: &str) -> Result<Option<Finding>> {
    let store = store::open(store, false)?;
    let connection = connect::connection(&cluster.addresses, &cluster.connect, 10)?;
    let judged = Remote::new(connection.into(), &[]).survey().and_then(|survey| {
        let began = Instant::now();
        loop {
            let is_last = began.elapsed() >= PATIENCE;
            match judge(&*store, &survey)? {
                Some(Staleness::Behind(_)) if !is_last => thread::sleep(PATIENCE / 3),
                staleness => return Ok(staleness),
            }
        }
    });
    let (problem, remedy) = match judged {
        Ok(None) => return Ok(None),
        Ok(Some(Staleness::Foreign(text))) => (
            text,
            "see `dqlitepy backup --list`, and the log of this cluster's backup",
        ),
        Ok(Some(Staleness::Unclaimed(text))) => (
            text,
            "if that cluster is gone for good, start `dqlitepy backup --follow`, and give it 15 s to take the store over",
        ),
        Ok(Some(Staleness::Silent(text))) => (text, "start `dqlitepy backup --follow`, or read its log"),
        Ok(Some(Staleness::Behind(text))) => (
            text,
            "wait if a large copy is under way; otherwise read the backup's log",
        ),
        Err(failure) if failure.is_interrupt() => return Err(failure),
        Err(failure) => (
            format!("cannot be checked: {failure}"),
            "make the store and the leader reachable from this host",
        ),
    };
    let finding = Finding {
        is_fault: true,
        text: format!("the store {} {problem}", store.name()),
        remedy: remedy.to_owned(),
    };
    if !cluster.json {
        warn(&format!("Fault: {finding}"));
    }
    Ok(Some(finding))
}
