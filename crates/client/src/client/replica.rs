//! Tracks how much of the raft log this node has applied, and notifies callers that wait for a database to change.
//!
//! The version of a database is the index of the last log entry that changed it. It is the same on every member, with one
//! exception: installing a snapshot raises all versions to the snapshot's index. A waiter may then wake without a change, but
//! never misses one. The version of a database that does not exist may also rise when others are deleted.

use std::collections::{HashMap, HashSet};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use crate::client::connection::interrupt::{Wake, WakeSlot};
use crate::error::{Error, Kind, Result};

/// The versions of so many deleted databases are always kept.
const FEW: usize = 256;

/// A callback that receives a changed database's new version (a Raft log index), or an error. It is called once, or dropped if
/// the node stops. It must not block.
pub type Changed = Box<dyn FnOnce(Result<u64>) + Send>;

/// The result of `Replica::when_changed`.
pub enum Change {
    /// The database has already changed. Holds its version: a Raft log index at or after its last change.
    Made(u64),
    /// The database has not changed yet, and the callback is registered. Holds the id with which `Replica::forget` cancels the
    /// callback.
    Awaited(u64),
}

#[derive(Default)]
pub struct Replica {
    state: Mutex<State>,
    /// Notified when an entry is applied while threads wait for one.
    moved: Condvar,
    /// Notified when a caller begins to wait for a change, and when the node stops.
    wanted: Condvar,
}

#[derive(Default)]
struct State {
    applied: u64,
    /// The number of threads that wait on `moved`.
    waiting: usize,
    /// The log index of the last snapshot installed. Every database counts as changed at that index.
    restored: u64,
    databases: HashMap<String, Database>,
    /// The version of the databases without an entry: the highest one that `prune` has dropped.
    pruned: u64,
    tickets: u64,
    closed: bool,
}

struct Database {
    version: u64,
    waiters: Vec<Waiter>,
}

struct Waiter {
    ticket: u64,
    since: u64,
    changed: Changed,
}

impl Replica {
    /// Records that the node has applied log entry `index`. If the entry changed a database, `database` is its name, and the
    /// callers that wait for a change of that database are notified.
    pub fn applied(&self, index: u64, database: Option<&str>) {
        let mut state = self.state.lock();
        state.applied = index;
        let due = database.map_or(Vec::new(), |name| state.change(name, index));
        self.tell(&state);
        drop(state);
        call(due);
    }

    /// Records that a snapshot at `index` has replaced all databases, and wakes their waiters.
    pub fn restored(&self, index: u64) {
        let mut state = self.state.lock();
        state.applied = index;
        state.restored = index;
        let due = state.databases.values_mut().flat_map(|it| it.due(index)).collect();
        self.tell(&state);
        drop(state);
        call(due);
    }

    /// Resets all indexes, because the node restarts with an empty log.
    pub fn begin(&self) {
        let mut state = self.state.lock();
        (state.applied, state.restored, state.pruned) = (0, 0, 0);
        state.databases.values_mut().for_each(|it| it.version = 0);
    }

    /// Forgets the deleted databases once they outnumber the `count` existing ones, whose names `existing` returns.
    pub fn prune(&self, count: usize, existing: impl FnOnce() -> HashSet<String>) {
        if self.state.lock().databases.len() <= 2 * count + FEW {
            return;
        }
        let existing = existing();
        let state = &mut *self.state.lock();
        // With an entry they keep their versions.
        for name in &existing {
            state.entry(name);
        }
        let deleted = state
            .databases
            .extract_if(|name, it| it.waiters.is_empty() && !existing.contains(name));
        state.pruned = deleted.map(|(_, it)| it.version).fold(state.pruned, u64::max);
    }

    /// Drops all callbacks, because the node has stopped.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let databases = std::mem::take(&mut state.databases);
        self.wanted.notify_all();
        drop(state);
        drop(databases);
    }

    fn tell(&self, state: &State) {
        if state.waiting > 0 {
            self.moved.notify_all();
        }
    }

    /// Records that, according to the leader, the database `name` may have changed at or before the log index `version`. Used on
    /// nodes that ask the leader because they receive no Raft log.
    pub(super) fn changed_at_leader(&self, name: &str, version: u64) {
        let due = self.state.lock().change(name, version);
        call(due);
    }

    /// Passes `error` to all callers that wait for the database `name` to change. Used when its changes cannot be detected.
    pub(super) fn fail(&self, name: &str, error: &Error) {
        let mut state = self.state.lock();
        let waiters = state.databases.get_mut(name).map(|it| std::mem::take(&mut it.waiters));
        drop(state);
        for waiter in waiters.into_iter().flatten() {
            (waiter.changed)(Err(error.clone()));
        }
    }

    /// Returns the name of each database for which a caller is awaiting a change.
    pub(super) fn awaited(&self) -> Vec<String> {
        let state = self.state.lock();
        let awaited = state.databases.iter().filter(|(_, it)| !it.waiters.is_empty());
        awaited.map(|(name, _)| name.clone()).collect()
    }

    /// Waits until a caller awaits a change of the database `name`. Returns false at the deadline, and when the node stops.
    pub(super) fn wait_for_waiter(&self, name: &str, deadline: Instant) -> bool {
        let mut state = self.state.lock();
        while state.databases.get(name).is_none_or(|it| it.waiters.is_empty()) {
            if state.closed || self.wanted.wait_until(&mut state, deadline).timed_out() {
                return false;
            }
        }
        true
    }

    /// Returns the newest known version of a database: the Raft log index of its last change, or the index of the last installed
    /// snapshot if that is higher.
    pub fn version(&self, name: &str) -> Result<u64> {
        let state = self.state.lock();
        if state.closed {
            return Err(stopped());
        }
        Ok(state
            .databases
            .get(name)
            .map_or(state.pruned, |it| it.version)
            .max(state.restored))
    }

    pub(super) fn applied_index(&self) -> u64 {
        self.state.lock().applied
    }

    /// Waits until the entry `index` is applied. Returns false at the deadline.
    pub(super) fn wait_applied(&self, index: u64, deadline: Instant) -> bool {
        // The first entry is the founder's list of members. It holds no data, and the engine does not report it as applied.
        if index == 1 {
            return true;
        }
        let mut state = self.state.lock();
        state.waiting += 1;
        while state.applied < index && !self.moved.wait_until(&mut state, deadline).timed_out() {}
        state.waiting -= 1;
        state.applied >= index
    }

    /// Returns the version of the database `name` if it is already above `since`. Otherwise calls `changed` to create a callback,
    /// and registers that callback to run once the version exceeds `since`.
    pub fn when_changed(&self, name: &str, since: u64, changed: impl FnOnce() -> Changed) -> Result<Change> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(Error::new(Kind::Stopped, "the node is stopped"));
        }
        state.tickets += 1;
        let (ticket, restored) = (state.tickets, state.restored);
        let database = state.entry(name);
        let version = database.version.max(restored);
        if version > since {
            return Ok(Change::Made(version));
        }
        let changed = changed();
        database.waiters.push(Waiter { ticket, since, changed });
        self.wanted.notify_all();
        Ok(Change::Awaited(ticket))
    }

    /// Removes the callback that `when_changed` registered under `ticket`.
    pub fn forget(&self, name: &str, ticket: u64) {
        let mut state = self.state.lock();
        let waiters = state.databases.get_mut(name).map(|it| &mut it.waiters);
        let found = waiters.and_then(|all| {
            let at = all.iter().position(|waiter| waiter.ticket == ticket)?;
            Some(all.swap_remove(at))
        });
        drop(state);
        drop(found);
    }

    /// Waits until the version of database `name` is above `since`, and returns the new version. A database's version is a Raft
    /// log index at or after its last change.
    pub fn wait_changed(&self, name: &str, since: u64, call: &WakeSlot, deadline: Instant) -> Result<u64> {
        let (reply, replies) = mpsc::channel();
        let waits = Arc::new(());
        call.watch(Box::new(Ended {
            waits: Arc::downgrade(&waits),
            reply: reply.clone(),
        }))?;
        let changed = move || -> Changed {
            Box::new(move |version| {
                // The call may have ended meanwhile.
                let _ = reply.send(Some(version));
            })
        };
        let ticket = match self.when_changed(name, since, changed)? {
            Change::Made(version) => return Ok(version),
            Change::Awaited(ticket) => ticket,
        };
        let came = replies.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        self.forget(name, ticket);
        match came {
            Ok(Some(version)) => version,
            Ok(None) => call.check().and(Err(stopped())),
            Err(_) => Err(Error::new(
                Kind::Timeout,
                format!("the database {name:?} has not changed since version {since}"),
            )),
        }
    }
}

impl State {
    fn entry(&mut self, name: &str) -> &mut Database {
        self.databases.entry(name.to_owned()).or_insert(Database {
            version: self.pruned,
            waiters: Vec::new(),
        })
    }

    fn change(&mut self, name: &str, index: u64) -> Vec<(Changed, u64)> {
        if let Some(database) = self.databases.get_mut(name) {
            // A former spare applies entries that it has heard of before.
            database.version = database.version.max(index);
            return database.due(index);
        }
        self.entry(name).version = index.max(self.pruned);
        Vec::new()
    }
}

impl Database {
    /// Removes the waiters that must be notified now that the database has reached `version`. These are the waiters whose `since`
    /// is below `version`. Returns their callbacks, each paired with `version`.
    fn due(&mut self, version: u64) -> Vec<(Changed, u64)> {
        let due = self.waiters.extract_if(.., |waiter| waiter.since < version);
        due.map(|waiter| (waiter.changed, version)).collect()
    }
}

fn call(due: Vec<(Changed, u64)>) {
    for (changed, version) in due {
        changed(Ok(version));
    }
}

fn stopped() -> Error {
    Error::new(Kind::Shutdown, "the node was stopped during the call")
}

/// Wakes a thread in `wait_changed` when its call is interrupted.
struct Ended {
    waits: Weak<()>,
    reply: Sender<Option<Result<u64>>>,
}

impl Wake for Ended {
    fn wake(&self) {
        // The new version may have arrived already; then nobody listens.
        let _ = self.reply.send(None);
    }

    fn is_alive(&self) -> bool {
        self.waits.strong_count() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    use crate::testing::soon;

    fn wait(replica: &Replica, since: u64) -> Result<u64> {
        replica.wait_changed(
            "a.db",
            since,
            &WakeSlot::default(),
            Instant::now() + Duration::from_millis(20),
        )
    }

    #[test]
    fn deleted_databases_are_forgotten_and_no_change_is_missed() {
        let (replica, (sender, versions)) = (Replica::default(), mpsc::channel());
        replica.restored(1);
        replica.applied(2, Some("kept"));
        replica.applied(3, Some("a.db"));
        let changed: Changed = Box::new(move |version| sender.send(version.unwrap()).unwrap());
        replica.when_changed("awaited", 1, || changed).unwrap();
        for index in 4..2000 {
            replica.applied(index, Some(&index.to_string()));
            replica.prune(2, || ["restored", "kept"].map(String::from).into());
        }
        assert!(replica.state.lock().databases.len() <= 4 + FEW);
        assert_eq!(["restored", "kept"].map(|it| replica.version(it).unwrap()), [1, 2]);
        assert!(replica.version("a.db").unwrap() >= 3 && wait(&replica, 2).unwrap() >= 3);
        replica.applied(2000, Some("awaited"));
        assert_eq!(versions.try_recv(), Ok(2000));
    }

    #[test]
    fn a_change_is_reported_to_those_who_do_not_know_it() {
        let replica = Replica::default();
        assert_eq!(wait(&replica, 0).unwrap_err().kind(), Kind::Timeout);
        replica.applied(7, Some("a.db"));
        replica.applied(8, Some("b.db"));
        replica.applied(9, None);
        assert_eq!(wait(&replica, 0).unwrap(), 7);
        assert_eq!(wait(&replica, 6).unwrap(), 7);
        assert_eq!(wait(&replica, 7).unwrap_err().kind(), Kind::Timeout);
        assert!(replica.wait_applied(9, soon()));
        // Nobody knows what a snapshot has changed.
        replica.restored(20);
        assert_eq!(wait(&replica, 7).unwrap(), 20);
        assert_eq!(wait(&replica, 20).unwrap_err().kind(), Kind::Timeout);
        replica.applied(21, Some("a.db"));
        assert_eq!(wait(&replica, 20).unwrap(), 21);
    }

    #[test]
    fn no_change_is_missed_between_two_calls() {
        const LAST: u64 = 20_000;
        let replica = Replica::default();
        std::thread::scope(|scope| {
            scope.spawn(|| (1..=LAST).for_each(|index| replica.applied(index, Some("a.db"))));
            let (call, mut known) = (WakeSlot::default(), 0);
            while known < LAST {
                let version = replica.wait_changed("a.db", known, &call, soon()).unwrap();
                assert!(version > known);
                known = version;
            }
        });
    }

    #[test]
    fn a_wait_ends_with_its_call_and_with_the_node() {
        let (replica, call) = (Replica::default(), WakeSlot::default());
        std::thread::scope(|scope| {
            let waits = scope.spawn(|| replica.wait_changed("a.db", 0, &call, soon()));
            call.close(Error::new(Kind::Shutdown, "over"));
            assert_eq!(waits.join().unwrap().unwrap_err().kind(), Kind::Shutdown);
        });
        replica.close();
        assert_eq!(wait(&replica, 0).unwrap_err().kind(), Kind::Stopped);
    }
}
