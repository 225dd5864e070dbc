//! Pairs `-wal` and `-shm` files with views. SQLite opens them by name, so the call does not tell for which connection.
//!
//! Of a process's views of one path, only one at a time is *in the gate*: locked, and still without those files.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::beneath::Place;
use crate::processes;

/// How many seconds a view waits. The one before it may be waiting for a leader.
const PATIENCE: usize = 60;

/// The views of SQLite that lack their files, by their inodes.
#[derive(Default)]
pub(crate) struct Gate {
    views: Mutex<HashMap<u64, Waiting>>,
    opened: Condvar,
}

struct Waiting {
    process: u32,
    place: Place,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The file was opened with SQLite's flags, which `cp` has too.
    Opened,
    /// The process finds a `-wal` file, but cannot open it.
    Outside,
    /// This thread has entered the gate.
    Inside(u32),
}

impl Gate {
    /// Notes a view that has no WAL, and is not about to open it.
    pub(crate) fn approach(&self, node: u64, process: u32, place: &Place, stage: Stage) {
        self.views.lock().insert(
            node,
            Waiting {
                process,
                place: place.clone(),
                stage,
            },
        );
        self.opened.notify_all();
    }

    /// Returns false if another view stays in the gate.
    pub(crate) fn enter(&self, node: u64, process: u32, place: &Place, thread: u32) -> bool {
        let (mut views, mut seconds) = (self.views.lock(), 0..PATIENCE);
        while find(&views, process, place).is_some_and(|(is_inside, other)| is_inside && other != node) {
            let is_late = self.opened.wait_for(&mut views, Duration::from_secs(1)).timed_out();
            if is_late && (seconds.next().is_none() || processes::is_exiting(thread)) {
                return false;
            }
        }
        views.insert(
            node,
            Waiting {
                process,
                place: place.clone(),
                stage: Stage::Inside(thread),
            },
        );
        true
    }

    /// Notes a search for a journal, with which SQLite begins to read. If it has taken no lock, it would keep its first snapshot for
    /// ever. So it has to find a WAL next, which makes it fail.
    pub(crate) fn expect_read(&self, process: u32, place: &Place, thread: u32) {
        let mut views = self.views.lock();
        if views.values().any(|it| it.stage == Stage::Inside(thread)) {
            return;
        }
        for view in views.values_mut() {
            if (view.process, view.stage, &view.place) == (process, Stage::Opened, place) {
                view.stage = Stage::Outside;
            }
        }
    }

    pub(crate) fn has_entered(&self, node: u64, thread: u32) -> bool {
        (self.views.lock().get(&node)).is_some_and(|it| it.stage == Stage::Inside(thread))
    }

    pub(crate) fn leave(&self, node: u64) {
        self.views.lock().remove(&node);
        self.opened.notify_all();
    }

    /// Returns the view in the gate with true, or else another that has no WAL.
    pub(crate) fn find(&self, process: u32, place: &Place) -> Option<(bool, u64)> {
        find(&self.views.lock(), process, place)
    }
}

fn find(views: &HashMap<u64, Waiting>, process: u32, place: &Place) -> Option<(bool, u64)> {
    let own = views
        .iter()
        .filter(|(_, it)| it.process == process && it.place == *place && it.stage != Stage::Opened);
    own.map(|(node, it)| (it.stage != Stage::Outside, *node)).max()
}
