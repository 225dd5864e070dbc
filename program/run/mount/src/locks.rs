//! The locks that programs take on files. The kernel forwards all locks of a mount or none, and SQLite's are needed.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use dqlitepy_view::Lock;
use parking_lot::{Condvar, Mutex};

use crate::beneath::fail;

/// How long after a `close` its locks may still end. The kernel reports the last `close` of a file only after it has returned.
const CLOSING: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) node: u64,
    pub(crate) handle: u64,
    pub(crate) owner: u64,
    pub(crate) process: u32,
    /// Locks of `flock` and record locks ignore each other.
    pub(crate) is_flock: bool,
    pub(crate) lock: Lock,
    /// The first and the last byte.
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// Returns whether an inode stands for the file of the present request.
pub(crate) type IsSame<'a> = &'a dyn Fn(u64) -> bool;

#[derive(Default)]
pub(crate) struct Locks {
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    held: Vec<Claim>,
    /// For each waiting request, its owner and the one that it waits for.
    waiting: HashMap<u64, [u64; 2]>,
    /// When a descriptor of a handle with locks was last closed.
    closed: HashMap<u64, Instant>,
}

impl Claim {
    fn overlaps(&self, other: &Self) -> bool {
        self.is_flock == other.is_flock && self.start <= other.end && other.start <= self.end
    }
}

impl Table {
    fn conflict(&self, claim: &Claim, is_same: IsSame<'_>) -> Option<Claim> {
        let excludes = |it: &Claim| claim.lock != Lock::None && claim.lock.max(it.lock) == Lock::Exclusive;
        self.held
            .iter()
            .copied()
            .find(|it| it.owner != claim.owner && it.overlaps(claim) && excludes(it) && is_same(it.node))
    }

    /// Removes the claim's bytes from its owner's locks.
    fn cut(&mut self, claim: &Claim, is_same: IsSame<'_>) {
        let is_cut = |it: &mut Claim| it.owner == claim.owner && it.overlaps(claim) && is_same(it.node);
        for old in self.held.extract_if(.., is_cut).collect::<Vec<_>>() {
            self.held.extend((old.start < claim.start).then(|| Claim {
                end: claim.start - 1,
                ..old
            }));
            self.held.extend((old.end > claim.end).then(|| Claim {
                start: claim.end + 1,
                ..old
            }));
        }
    }

    fn waits_for(&self, waiter: u64, owner: u64) -> bool {
        let next = |waiter: &u64| self.waiting.values().find(|it| it[0] == *waiter).map(|it| it[1]);
        std::iter::successors(Some(waiter), next)
            .take(self.waiting.len() + 1)
            .any(|it| it == owner)
    }
}

impl Locks {
    pub(crate) fn conflict(&self, claim: &Claim, is_same: IsSame<'_>) -> Option<Claim> {
        self.table.lock().conflict(claim, is_same)
    }

    /// Takes, changes or ends a lock. With the number of its `request`, waits until it is free.
    pub(crate) fn set(&self, claim: Claim, is_same: IsSame<'_>, request: Option<u64>) -> io::Result<()> {
        let (mut table, began) = (self.table.lock(), Instant::now());
        if claim.is_flock {
            table.cut(&claim, is_same);
            self.changed.notify_all();
        }
        while let Some(other) = table.conflict(&claim, is_same) {
            let Some(request) = request else {
                match table.closed.get(&other.handle).map(|time| began.min(*time) + CLOSING) {
                    Some(end) if Instant::now() < end => self.changed.wait_until(&mut table, end),
                    _ => return fail(libc::EAGAIN),
                };
                continue;
            };
            if !claim.is_flock && table.waits_for(other.owner, claim.owner) {
                return fail(libc::EDEADLK);
            }
            table.waiting.insert(request, [claim.owner, other.owner]);
            self.changed.wait(&mut table);
            if table.waiting.remove(&request).is_none() {
                return fail(libc::EINTR);
            }
        }
        table.cut(&claim, is_same);
        table.held.extend((claim.lock != Lock::None).then_some(claim));
        self.wake(&mut table, claim.owner);
        Ok(())
    }

    /// Until the waiters of this owner have looked again, they are part of no deadlock.
    fn wake(&self, table: &mut Table, owner: u64) {
        table
            .waiting
            .values_mut()
            .filter(|it| it[1] == owner)
            .for_each(|it| it[1] = it[0]);
        self.changed.notify_all();
    }

    /// Returns false if the request does not wait for a lock.
    pub(crate) fn interrupt(&self, request: u64) -> bool {
        let was_waiting = self.table.lock().waiting.remove(&request).is_some();
        self.changed.notify_all();
        was_waiting
    }

    /// Ends the record locks of a process that closes a descriptor of the file.
    pub(crate) fn close(&self, handle: u64, owner: u64, is_same: IsSame<'_>) {
        let mut table = self.table.lock();
        table.held.retain(|it| it.owner != owner || !is_same(it.node));
        if table.held.iter().any(|it| it.handle == handle) {
            table.closed.insert(handle, Instant::now());
        }
        self.wake(&mut table, owner);
    }

    /// Ends the locks of an open file description.
    pub(crate) fn release(&self, handle: u64) {
        let mut table = self.table.lock();
        table.held.retain(|it| it.handle != handle);
        table.closed.remove(&handle);
        self.changed.notify_all();
    }
}
