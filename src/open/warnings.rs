//! Warns of likely mistakes that `open` must not refuse, because working programs make them too.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::uri::Uri;
use crate::fork::PerProcess;
use crate::log;
use crate::node::settings;
use crate::settings::is_ignored;

/// The variables that only the program reads, without their prefix.
const OF_THE_PROGRAM: &str = "DIR ID ADDRESS BIND CLUSTER CLUSTER_ID VOTERS STANDBYS FAILURE_DOMAIN PREFERRED_LEADER \
    STICKY_LEADER MEMORY_LIMIT_MB IDLE_TRANSACTION_TIMEOUT_MS SLOW_STATEMENT_MS HTTP SQL SQL_CERT SQL_KEY SQL_PLAIN SERVICE \
    CONFIG BACKUP BACKUP_FULL_EVERY BACKUP_KEEP BACKUP_RECIPIENT RESTORE_FROM RESTORE_FROM_CLUSTER RESTORE_TIME RESTORE_IDENTITY \
    BACKUP_MAX_LAG WAIT_FOR_PREDECESSOR AUTO_RECOVERY WEIGHT NETWORK_LATENCY_MS BUSY_TIMEOUT_MS STOP_TIMEOUT_MS SNAPSHOT_PARAMS \
    SNAPSHOT_COMPRESSION BLOCK_SIZE CALLER_THREADS EARLY_LOCKS";

static GIVEN: PerProcess<Mutex<BTreeSet<String>>> = PerProcess::new();

/// A pool opens its database again and again.
pub(super) fn once(warning: &str) {
    if GIVEN.get().lock().insert(warning.to_owned()) {
        log::warn(format_args!("{warning}"));
    }
}

/// Shows no values, because some are secrets.
pub(super) fn of_variables(uri: &Uri) {
    for name in OF_THE_PROGRAM.split(' ').filter(|name| is_ignored(name)) {
        let key = if name == "ID" {
            "node_id".to_owned()
        } else {
            name.to_ascii_lowercase()
        };
        let advice = match settings::find(&key) {
            // The caller may have read the variable itself.
            Some(_) if uri.has(&key) => continue,
            Some(_) => format!("give open the key {key}"),
            None if name.starts_with("BACKUP") => {
                "run `dqlitepy backup --follow` beside this process, and unset it here".to_owned()
            }
            None => "unset it for this process".to_owned(),
        };
        once(&format!(
            "DQLITEPY_{name} has no effect on open, because only the program dqlitepy reads it. What to do: {advice}"
        ));
    }
}
