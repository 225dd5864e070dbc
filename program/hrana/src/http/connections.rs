//! Limits the number of connections, and closes slow and idle ones.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dqlitepy_base::lock;
use tokio::task::{self, AbortHandle, Id};

use crate::limits::{FIRST_REQUEST, IDLE_CONNECTION};

/// The size of hyper's buffer for each connection, which also limits the headers.
pub(super) const SOCKET_BUFFER: usize = 16 << 10;

pub(crate) struct Connections {
    most: usize,
    open: Mutex<HashMap<Id, Entry>>,
    last_answer: Mutex<Option<Instant>>,
}

struct Entry {
    task: AbortHandle,
    /// None while an authorized request runs, which has its own time limits.
    deadline: Option<Instant>,
}

/// Removes a connection from the table when its task ends in any way.
struct Registration(Arc<Connections>, Id);

impl Connections {
    pub(crate) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self {
            most,
            open: Mutex::default(),
            last_answer: Mutex::default(),
        })
    }

    /// Starts a connection's task. At the limit it replaces the connection that would be closed next, or is dropped.
    pub(super) fn spawn(self: &Arc<Self>, serve: impl Future + Send + 'static) {
        if self.count() >= self.most && !self.close_one() {
            return;
        }
        let connections = Arc::clone(self);
        // The runtime has one thread, so the task begins after its entry exists.
        let task = tokio::spawn(async move {
            let _registration = Registration(connections, task::id());
            serve.await;
        });
        let (task, deadline) = (task.abort_handle(), Some(Instant::now() + FIRST_REQUEST));
        lock(&self.open).insert(task.id(), Entry { task, deadline });
    }

    fn close_one(&self) -> bool {
        let mut open = lock(&self.open);
        // A connection of the last second has had no time to send its request, so it goes last.
        let fresh = Instant::now() + FIRST_REQUEST * 9 / 10..=Instant::now() + FIRST_REQUEST;
        let waiting = open.iter().filter_map(|(id, entry)| Some((*id, entry.deadline?)));
        let next = waiting.min_by_key(|(_, deadline)| (fresh.contains(deadline), *deadline));
        let entry = next.and_then(|(id, _)| open.remove(&id));
        drop(open);
        entry.inspect(|it| it.task.abort()).is_some()
    }

    /// Keeps the calling task's connection open while `request` runs.
    pub(super) async fn during<T, E>(&self, request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        self.set_deadline(None);
        let answer = request.await;
        // Refused requests must not prolong a stop.
        if answer.is_ok() {
            *lock(&self.last_answer) = Some(Instant::now());
        }
        self.set_deadline(Some(Instant::now() + IDLE_CONNECTION));
        answer
    }

    pub(super) fn set_deadline(&self, deadline: Option<Instant>) {
        if let Some(entry) = lock(&self.open).get_mut(&task::id()) {
            entry.deadline = deadline;
        }
    }

    /// Closes the connections whose time has ended at `now`.
    pub(crate) fn expire(&self, now: Instant) {
        let expired: Vec<_> = lock(&self.open)
            .extract_if(|_, it| it.deadline.is_some_and(|at| at < now))
            .collect();
        for (_, entry) in expired {
            entry.task.abort();
        }
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.open).len()
    }

    /// Only open transactions get the last quarter. Otherwise waiting writers could keep the lock's holder from connecting.
    pub(super) fn is_crowded(&self) -> bool {
        let (open, most) = (lock(&self.open), self.most / 4 * 3);
        open.len() >= most && open.values().filter(|it| it.deadline.is_none()).count() >= most
    }

    /// Returns true if a connection of the last few seconds has not sent its request yet.
    pub(crate) fn has_new(&self) -> bool {
        let open = lock(&self.open);
        let new = Instant::now() + FIRST_REQUEST / 2..=Instant::now() + FIRST_REQUEST;
        open.values().any(|it| it.deadline.is_some_and(|at| new.contains(&at)))
    }

    /// Returns the last time at which an authorized request was running.
    pub(crate) fn last_activity(&self) -> Option<Instant> {
        let is_running = lock(&self.open).values().any(|it| it.deadline.is_none());
        is_running.then(Instant::now).or(*lock(&self.last_answer))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.0.open).remove(&self.1);
    }
}
