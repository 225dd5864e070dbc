//! Reacts to a disk that is full or fails: logs it, hands the leadership to a healthy voter, and restores a deleted page file.

use std::time::{Duration, Instant};

use super::peers::{Peers, QUICK};
use crate::client::{Client, Member, Role};
use crate::engine::store::Storage;
use crate::pages::DiskState;
use crate::store::report_of;

/// The time between two checks while the disk has a fault or is nearly full.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DiskWatch {
    state: DiskState,
    last_attempt: Option<Instant>,
    /// Why the page file could not be restored. Each reason is logged once.
    obstacle: String,
}

impl DiskWatch {
    /// Returns the time of the next check, or None if the disk needs none.
    pub(super) fn run(&mut self, peers: &Peers<'_>, storage: &Storage) -> Option<Instant> {
        let state = storage.check_disk();
        if std::mem::replace(&mut self.state, state) != state {
            match state.problem() {
                Some(problem) => peers.warn(format_args!("{problem}; see docs/operating/faults.md")),
                None => peers.tell(format_args!("its disk accepts writes again")),
            }
        }
        if state == DiskState::Ok && !storage.store.is_tight() {
            return None;
        }
        // This call also makes the engine look whether a checkpoint is due.
        let leads = (storage.store.is_in_files() || state != DiskState::Full)
            && peers.node.status().is_ok_and(|status| status.leads);
        if state != DiskState::Ok && self.last_attempt.is_none_or(|last| last.elapsed() >= AGAIN) {
            if leads {
                hand_over(peers, state);
            }
            if storage.store.lacks_page_file() && !peers.node.callbacks().is_dir_gone() {
                self.restore(peers, storage);
            }
            self.last_attempt = Some(Instant::now());
        }
        Some(Instant::now() + AGAIN)
    }

    fn restore(&mut self, peers: &Peers<'_>, storage: &Storage) {
        match storage.restore_page_file().map_err(|error| error.to_string()) {
            Ok(()) => peers.warn(format_args!(
                "it has written the file `pages` again. Never delete that file"
            )),
            Err(error) if error == self.obstacle => {}
            Err(error) => {
                peers.warn(format_args!(
                    "writing the file `pages` again failed: {error}. Back up the databases before you stop the node"
                ));
                self.obstacle = error;
            }
        }
    }
}

fn hand_over(peers: &Peers<'_>, state: DiskState) {
    // Members with equal disks fill up together, and would pass the leadership around.
    let is_healthy = |member: &&Member| {
        let report = peers
            .link(&member.address, QUICK)
            .and_then(|mut link| match report_of(&mut link, 0) {
                Err(_) if link.is_old => Ok(Default::default()),
                report => report,
            });
        report.is_ok_and(|it| !(it.has_disk_fault || (it.is_tight && state == DiskState::Full)))
    };
    let (others, client) = (peers.others(), Client::with(peers.connector.for_call(peers.call)));
    let mut heirs = others
        .iter()
        .filter(|member| member.role == Role::Voter)
        .filter(is_healthy);
    if let Some(heir) = heirs.find(|heir| client.transfer(heir.id).is_ok()) {
        peers.warn(format_args!(
            "it has handed the leadership to node {} because of its disk",
            heir.id
        ));
    }
}
