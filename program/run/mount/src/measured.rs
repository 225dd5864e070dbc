//! Keeps the snapshot whose size a thread has just learnt. Archivers and web servers call `stat`, then open the file, and read that
//! many bytes. A database that has grown in between would be cut off.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_view::Database;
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
    call: Call,
}

impl Measurement {
    fn is_of(&self, database: &Shared) -> bool {
        self.replica.shared.name == database.name && self.time.elapsed() < KEPT
    }
}

impl Measured {
    /// Takes a snapshot if this thread's lookup is that of a `stat`. If that is unknown, its first lookup counts.
    pub(crate) fn take(&self, cluster: &Arc<Cluster>, database: &Arc<Shared>, thread: u32) -> Option<u32> {
        let call = requesting_call(thread).or_else(|| self.pages(database, thread).is_none().then_some(Call::Lstat))?;
        if !matches!(call, Call::Stat | Call::Lstat) {
            return None;
        }
        self.remove(|other, _| other == thread);
        let mut replica = Replica::open(cluster, database, None).ok()?;
        let pages = replica.begin(None).ok()?.pages;
        let new = Measurement {
            replica,
            pages,
            time: Instant::now(),
            children: ended_children(thread),
            call,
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

    /// Returns whether a thread expects another size. The kernel keeps only one for all threads.
    pub(crate) fn disagree(&self, database: &Shared, pages: u32) -> bool {
        self.0.lock().values().any(|it| it.is_of(database) && it.pages != pages)
    }

    /// Ends a thread's measurement, and returns its snapshot. A script that has run a command since expects that command's commits.
    pub(crate) fn claim(&self, database: &Shared, thread: u32) -> Option<(Replica, u32)> {
        let own = self.0.lock().remove(&thread);
        own.filter(|it| it.is_of(database) && it.children == ended_children(thread))
            .map(|it| (it.replica, it.pages))
    }

    /// Follows a write of this thread, which has to find its own commits. So does one that may be waiting for them, unless it
    /// has used `lstat`: archivers do, and then wait for the names of users.
    pub(crate) fn forget(&self, database: &Shared, pages: u32, thread: u32) {
        let is_waiting = |other, it: &Measurement| {
            it.call == Call::Stat && it.pages != pages && present_call(other) == Some(Call::Wait)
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
