//! Replaces the databases of a node that a majority has contradicted, also across a crash.
//!
//! The file `outvoted` stays until new snapshots have replaced those with the wrong data. A start that finds it serves nothing
//! before it has fetched the databases again.

use super::peers::Peers;
use super::repair;
use crate::engine::store::Storage;
use crate::engine::store::files::OUTVOTED;
use crate::node::directory::files;
use crate::store::Store;

#[derive(Default)]
pub(super) struct Outvoted {
    /// The ids of the members that have outvoted this node. A later comparison may not find them again, because they may be
    /// away, and a member that installs a snapshot forgets its earlier checksums.
    majority: Option<Vec<u64>>,
    has_read_file: bool,
    is_stored: bool,
    is_replaced: bool,
}

impl Outvoted {
    pub(super) fn begin(&mut self, store: &Store, majority: Vec<u64>) {
        store.mark_unsound();
        *self = Self {
            majority: Some(majority),
            has_read_file: true,
            ..Self::default()
        };
    }

    /// Takes the next step, and returns true if more are needed. `files` reports its errors, and the next call tries again.
    pub(super) fn run(&mut self, peers: &Peers<'_>, storage: &Storage) -> bool {
        let (dir, store) = (peers.node.dir(), &storage.store);
        if !std::mem::replace(&mut self.has_read_file, true) {
            // A file that cannot be read names no member.
            let text = files::read(&dir.join(OUTVOTED)).unwrap_or(Some(String::new()));
            self.majority = text.map(|text| text.lines().flat_map(str::parse).collect());
            self.is_stored = true;
        }
        let Some(majority) = &self.majority else { return false };
        if !self.is_stored {
            let ids: Vec<_> = majority.iter().map(u64::to_string).collect();
            self.is_stored = files::replace(dir, OUTVOTED, &ids.join("\n")).is_ok();
        }
        if self.is_replaced || store.is_sound() {
            self.majority
                .take_if(|_| !store.owes_snapshots() && files::remove(dir, OUTVOTED).is_ok());
        } else if let Ok(mut sources) = peers.node.members() {
            sources.retain(|member| majority.contains(&member.id));
            // The operator has recovered the cluster from this directory, or from copies of it.
            if sources.is_empty() || majority.contains(&peers.node.me().id) {
                peers.warn(format_args!(
                    "it keeps databases that former members have contradicted; check them"
                ));
                store.mark_sound();
            } else {
                self.is_replaced = repair::replace_databases(peers, storage, &sources);
            }
        }
        self.majority.is_some()
    }
}
