//! Notices that files of the log or the snapshots are lost, and refuses writes until a new snapshot has replaced them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::peers::Peers;
use crate::engine::log_store::running::RunningLog;
use crate::engine::store::Storage;
use crate::node::directory::rehearsal;

/// The time between two surveys while the node writes. An idle node does not wake up for them.
const EVERY: Duration = Duration::from_secs(1);
/// A snapshot begins within this time, unless raft needs further entries first, such as those that the log has refused.
const SNAPSHOT_BEGINS: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct LogWatch {
    surveyed: Option<Instant>,
    lost_since: Option<Instant>,
    /// The damage and the applied index for which snapshots were last requested. More snapshots of that state would not help.
    requested: (String, u64),
}

impl LogWatch {
    /// Returns the time of the next survey, if one is needed.
    pub(super) fn run(&mut self, peers: &Peers<'_>, storage: &Storage) -> Option<Instant> {
        let (dir, store) = (peers.node.dir(), &storage.store);
        let log = RunningLog::of(dir).filter(|_| !storage.is_closed())?;
        log.pages.get_or_init(|| Arc::downgrade(store));
        let due = *self.surveyed.get_or_insert_with(Instant::now) + EVERY;
        if Instant::now() < due && self.lost_since.is_none() && !log.store.has_lost_files() {
            return log.has_written().then_some(due);
        }
        self.surveyed = Some(Instant::now());
        log.forget_writes();
        // An error proves no loss, and `status --check` reports it.
        match rehearsal::lost_data(dir, &log) {
            Ok(Some(damage)) if !peers.node.callbacks().is_dir_gone() => self.replace(peers, storage, damage),
            Ok(None) => {
                store.note_lost_log(false);
                if self.lost_since.take().is_some() {
                    self.requested = Default::default();
                    peers.warn(format_args!(
                        "it has stored its databases again. Never delete files of the log"
                    ));
                }
                let _ = rehearsal::restore_records(dir, &log);
                let _ = peers.node.callbacks().restore_identity();
            }
            _ => {}
        }
        let is_late = self.lost_since.is_some_and(|it| it.elapsed() >= SNAPSHOT_BEGINS);
        log.store.set_needs_entries(is_late && !store.is_saving());
        log.store.has_lost_files().then(|| Instant::now() + EVERY)
    }

    fn replace(&mut self, peers: &Peers<'_>, storage: &Storage, damage: String) {
        storage.store.note_lost_log(true);
        self.lost_since.get_or_insert_with(|| {
            peers.warn(format_args!(
                "{damage}. Do not stop the node until it logs that it has stored its databases"
            ));
            Instant::now()
        });
        let Ok(status) = peers.node.status() else { return };
        let state = (damage, status.applied_index);
        if state != self.requested {
            storage.store.owe_snapshots();
            self.requested = state;
        }
    }
}
