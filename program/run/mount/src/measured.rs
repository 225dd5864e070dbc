//! Keeps the snapshot whose size a thread has just learnt. Archivers and web servers call `stat`, then open the file, and read that
//! many bytes. A database that has grown in between would be cut off.
//!
//! An open never gets an older state than that of its thread's last `stat`. Where /proc hides the thread's call, each lookup takes a
//! snapshot. The last one is then that of the open itself, and the one before it counts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::processes::{Call, ended_children, present_call, requesting_call};
use crate::replica::{Cluster, Replica, Shared};

/// How long after its `stat` an open gets that snapshot.
pub(crate) const KEPT: Duration = Duration::from_secs(1);
/// Each takes a session.
const MOST_THREADS: usize = 16;

/// The last measurement of each thread.
#[derive(Default)]
pub(crate) struct Measured(Mutex<HashMap<u32, Measurement>>);

struct Measurement {
    replica: Replica,
    pages: u32,
    time: Instant,
    children: Option<u64>,
    /// None if it is hidden.
    call: Option<Call>,
    /// The kernel has used the lookup. It repeats one whose inode differs from that in its cache.
    is_confirmed: bool,
    /// That of the call before a hidden one.
    earlier: Option<Box<Self>>,
}

impl Measurement {
    fn is_of(&self, database: &Shared) -> bool {
        self.replica.shared.name == database.name && self.time.elapsed() < KEPT
    }
}

impl Measured {
    /// If this thread's lookup may be that of a `stat`, ends its measurement, and takes a new one if that is wanted.
    pub(crate) fn take(
        &self,
        cluster: &Arc<Cluster>,
        database: &Arc<Shared>,
        thread: u32,
        is_wanted: impl FnOnce(Option<Call>) -> bool,
    ) -> Option<u32> {
        let call = requesting_call(thread);
        // All threads outside this PID namespace have the number 0.
        if thread == 0 || !matches!(call, None | Some(Call::Stat | Call::Lstat)) {
            return None;
        }
        let last = self.0.lock().remove(&thread);
        if !is_wanted(call) {
            return None;
        }
        let earlier = last.filter(|_| call.is_none()).and_then(|it| match it.is_confirmed {
            true => Some(Box::new(Measurement { earlier: None, ..it })),
            false => it.earlier,
        });
        let mut replica = Replica::open(cluster, database, None).ok()?;
        let pages = replica.measure().ok()?.pages;
        let new = Measurement {
            replica,
            pages,
            time: Instant::now(),
            children: ended_children(thread),
            call,
            is_confirmed: call.is_some(),
            earlier,
        };
        let mut all = self.0.lock();
        all.insert(thread, new);
        let oldest = all
            .values()
            .map(|it| it.time)
            .min()
            .filter(|_| all.len() > MOST_THREADS);
        drop(all);
        self.remove(|_, it| Some(it.time) == oldest);
        Some(pages)
    }

    pub(crate) fn pages(&self, database: &Shared, thread: u32) -> Option<u32> {
        self.0
            .lock()
            .get(&thread)
            .filter(|it| it.is_of(database))
            .map(|it| it.pages)
    }

    /// Follows a thread's request for the attributes of a database.
    pub(crate) fn confirm(&self, database: &str, thread: u32) {
        if let Some(own) = self.0.lock().get_mut(&thread) {
            own.is_confirmed |= own.replica.shared.name == database;
        }
    }

    /// Returns whether a thread expects another size, since the kernel keeps only one for all, or has a lookup to confirm.
    pub(crate) fn forbid_caching(&self, database: &Shared, pages: u32) -> bool {
        self.0
            .lock()
            .values()
            .any(|it| it.is_of(database) && (it.pages != pages || it.call.is_none()))
    }

    /// Ends a thread's measurement, and returns its snapshot. A script that has run a command since expects that command's commits.
    pub(crate) fn claim(&self, database: &Shared, thread: u32) -> Option<(Replica, u32)> {
        let own = self.0.lock().remove(&thread);
        own.and_then(|it| {
            if it.call.is_some() {
                Some(it)
            } else {
                it.earlier.map(|it| *it)
            }
        })
        .filter(|it| it.is_of(database) && it.children == ended_children(thread))
        .map(|it| (it.replica, it.pages))
    }

    /// Follows a write of this thread, which has to find its own commits. So does one that may be waiting for them, unless it
    /// has used `lstat`: archivers do, and then wait for the names of users.
    pub(crate) fn forget(&self, database: &Shared, pages: u32, thread: u32) {
        let is_waiting = |other, it: &Measurement| {
            it.call == Some(Call::Stat) && it.pages != pages && present_call(other) == Some(Call::Wait)
        };
        self.remove(|other, it| it.is_of(database) && (other == thread || is_waiting(other, it)));
    }

    pub(crate) fn expire(&self) {
        self.remove(|_, it| it.time.elapsed() >= KEPT);
    }

    fn remove(&self, is_chosen: impl Fn(u32, &Measurement) -> bool) {
        // Ending a snapshot may wait for the network, so that follows the unlocking.
        let _ended: Vec<_> = self.0.lock().extract_if(|thread, it| is_chosen(*thread, it)).collect();
    }
}
