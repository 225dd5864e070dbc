//! Runs the background thread that keeps this node's databases correct. It catches up with the leader, repairs damaged pages,
//! compares checksums with the other members, watches the disk, and periodically verifies all pages.

mod catch_up;
mod comparison;
mod disk_watch;
mod log_watch;
mod outvoted;
mod peers;
mod repair;
mod scrub;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::client::{Wake, WakeSlot};
use crate::engine::store::Storage;
use crate::error::Result;
use crate::node::instance::Instance;
use crate::node::instance::background::Background;
use crate::store::Store;
use peers::Peers;

/// The maximum time that the background thread sleeps. This node keeps versions of its databases for a limited time, so that
/// other members can fetch them. The thread must wake regularly to free the expired versions.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// While the node switches to another cluster, dqlite is not running. The background thread checks at this interval whether
/// dqlite is running again.
const WITHOUT_ENGINE: Duration = Duration::from_millis(100);

/// The main loop of the background thread that checks and repairs this node's databases, and catches up with the leader. Returns
/// when the node stops.
pub(crate) fn run(background: &Background, instance: &Weak<Instance>) {
    while !background.is_ending() {
        let Some(node) = instance.upgrade() else { return };
        let (storage, scrub) = (node.storage(), node.config().options.scrub_interval);
        drop(node);
        let Some(storage) = storage.filter(|storage| !storage.is_closed()) else {
            let _ = background.call(|slot| slot.pause(WITHOUT_ENGINE));
            continue;
        };
        let mut tasks = Tasks {
            catch_up: catch_up::CatchUp::default(),
            comparison: comparison::Comparison::default(),
            disk_watch: disk_watch::DiskWatch::default(),
            log_watch: log_watch::LogWatch::default(),
            repair: repair::Repair::default(),
            scrub: scrub::Scrub::new(scrub, &storage.store),
        };
        while !storage.is_closed() && background.call(|slot| tasks.round(instance, &storage, slot)).is_ok() {}
        if instance.strong_count() == 0 {
            return;
        }
    }
}

struct Tasks {
    catch_up: catch_up::CatchUp,
    comparison: comparison::Comparison,
    disk_watch: disk_watch::DiskWatch,
    log_watch: log_watch::LogWatch,
    repair: repair::Repair,
    scrub: scrub::Scrub,
}

struct StoreWaker(Arc<Store>);

impl Wake for StoreWaker {
    fn wake(&self) {
        self.0.wake();
    }

    fn is_alive(&self) -> bool {
        true
    }
}

impl Tasks {
    /// Does the work that is due, and sleeps until there is more. Fails when the node stops.
    fn round(&mut self, instance: &Weak<Instance>, storage: &Storage, slot: &Arc<WakeSlot>) -> Result<()> {
        let mut wake_at = Instant::now() + LONGEST_PAUSE;
        // The node must be able to end while this thread sleeps.
        if let Some(node) = instance.upgrade().filter(|node| node.callbacks().check().is_ok()) {
            let peers = Peers::new(&node, slot);
            self.catch_up.run(&peers, storage);
            let next = [
                // First, because statements wait for it.
                self.repair.run(&peers, storage),
                self.log_watch.run(&peers, storage),
                self.disk_watch.run(&peers, storage),
                self.comparison.run(&peers, storage),
                self.scrub.run(&storage.store),
            ];
            storage.store.withdraw_expired();
            storage.release_space();
            wake_at = next
                .into_iter()
                .flatten()
                .chain(storage.store.next_release())
                .fold(wake_at, Instant::min);
            node.callbacks().reads().replica().prune(storage.store.count(), || {
                let databases = storage.store.list().into_iter();
                databases
                    .map(|it| String::from_utf8_lossy(&it.name).into_owned())
                    .collect()
            });
        }
        slot.watch(Box::new(StoreWaker(Arc::clone(&storage.store))))?;
        storage.store.wait_for_work(wake_at);
        slot.check()
    }
}
