//! Decides which watched query runs next, and what its watcher gets. It does no I/O and takes no lock.
//!
//! A query runs only while a caller waits, so neither a slow caller nor a stream of commits causes a backlog. A run sees all changes
//! that were reported before it began. The changes that are reported later are compared with the pages that it has read. A wait
//! ends only with a result that covers the changes which were reported before the wait began.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::vet::Views;
use crate::client::{Change, Changed, Touched};
use crate::db::handles::bound_statement::BoundStatement;
use crate::db::session::part::Part;
use crate::error::{Error, Kind, Result};

/// With more changed pages during one run, the query simply runs again.
const MOST_MISSED: usize = 1 << 16;
const BUSY: i32 = 5;
const INTERRUPT: i32 = 9;

/// The pages on which a result depends, in ascending order. None if they are not known.
pub(super) type Footprint = Option<Vec<u32>>;

pub(super) struct Schema {
    pub(super) views: Views,
    pub(super) pages: Footprint,
}

pub(super) struct Job {
    pub(super) id: u64,
    pub(super) query: Arc<BoundStatement>,
    /// None if the run has to read the schema itself.
    pub(super) schema: Option<Arc<Schema>>,
}

/// The result of a run.
pub(super) struct Reading {
    pub(super) parts: VecDeque<Part>,
    pub(super) hash: u64,
    pub(super) pages: Footprint,
    /// Present if the run has read the schema. `pages` then includes the schema's.
    pub(super) schema: Option<Schema>,
}

/// What ends a wait, apart from an error.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Until {
    NewRows,
    /// New rows, or a run that shows that the rows are unchanged.
    Refreshed,
}

enum Progress {
    /// The rows may differ from the last ones that were read.
    Stale,
    Queued,
    Running {
        /// The waiters with higher tickets have come during the run.
        last_ticket: u64,
        /// The changes that were reported during the run.
        missed: Option<Touched>,
    },
    Current(Footprint),
    Ended(Error),
}

struct Waiter {
    ticket: u64,
    until: Until,
    since: Instant,
    notify: Changed,
}

struct Entry {
    query: Arc<BoundStatement>,
    progress: Progress,
    /// The hash of the last rows that were handed over.
    given: Option<u64>,
    /// The result of the last run, unless its rows have that hash. Each run replaces it.
    ready: Option<Result<(u64, VecDeque<Part>)>>,
    waiters: Vec<Waiter>,
    /// When the watcher was opened or has last reported an outage.
    patient_since: Instant,
}

#[derive(Default)]
pub(super) struct Board {
    entries: HashMap<u64, Entry>,
    queue: VecDeque<u64>,
    /// The schema that a run has read, until a reported change touches its pages.
    schema: Option<Arc<Schema>>,
    /// Whether the leader has answered once. Earlier runs would have to be repeated.
    is_following: bool,
    /// Since when and why no leader answers.
    outage: Option<(Instant, Error)>,
    /// The last id of an entry or a waiter.
    last_id: u64,
    /// How many changes were reported since a run has last found new rows.
    pub(super) idle_changes: u32,
    /// The callbacks that the caller has to call after it has released its lock.
    pub(super) woken: Vec<(Changed, Result<u64>)>,
}

fn is_touched(pages: &Footprint, touched: &Touched) -> bool {
    match (pages, touched) {
        (Some(pages), Touched::Pages(changed)) => changed.iter().any(|it| pages.binary_search(it).is_ok()),
        _ => true,
    }
}

/// Returns true if a later run may succeed.
pub(super) fn is_passing(error: &Error) -> bool {
    match error.kind() {
        Kind::Sql => error.sqlite_code() & 0xff == BUSY,
        Kind::Invalid | Kind::Misuse | Kind::NoMemory | Kind::Shutdown | Kind::Stopped => false,
        _ => true,
    }
}

fn closed() -> Error {
    Error::new(Kind::Shutdown, "the watcher was closed during the call")
}

/// Converts an outage to `Kind::NoLeader`. It must never be `Kind::Timeout`, which tells the caller that the rows are unchanged.
fn unknown(error: &Error) -> Error {
    // Cut off the advice to roll back, because the run's transaction is not the caller's.
    let cause = error.message().split(". Call ROLLBACK").next().unwrap_or_default();
    Error::new(Kind::NoLeader, cause).at("it is not known whether the watched rows have changed")
}

/// Returns the error for a run that has timed out. The watcher continues after it, because the load may pass.
pub(super) fn too_slow(timeout: Duration) -> Error {
    let text = format!(
        "the watched query is too slow: it has not ended within the connection's timeout of {} ms. Make it cheaper, or raise \
         that timeout",
        timeout.as_millis()
    );
    Error::sql(INTERRUPT, text)
}

fn not_begun(timeout: Duration) -> Error {
    let text = format!(
        "the watched query has waited behind others for the connection's timeout of {} ms, because they are too slow. Watch \
         fewer or cheaper queries, or raise that timeout",
        timeout.as_millis()
    );
    Error::sql(INTERRUPT, text)
}

impl Entry {
    /// Stores an outage as the entry's result, at most once in each timeout of the session. Returns true if it has done so.
    fn report_if_overdue(&mut self, outage: Option<&(Instant, Error)>, now: Instant) -> bool {
        let timeout = self.query.session().timeout();
        let Some((_, error)) = outage.filter(|it| now >= self.patient_since.max(it.0) + timeout) else {
            return false;
        };
        self.patient_since = now;
        let has_dropped_rows = matches!(self.ready.replace(Err(unknown(error))), Some(Ok(_)));
        if has_dropped_rows && matches!(self.progress, Progress::Current(_)) {
            self.progress = Progress::Stale;
        }
        true
    }

    /// Returns true if a wait can end, provided that the last run is recent enough for it.
    fn satisfies(&self, until: Until) -> bool {
        self.ready.is_some() || until == Until::Refreshed
    }

    fn wake(&mut self) -> impl Iterator<Item = (Changed, Result<u64>)> {
        self.waiters.drain(..).map(|it| (it.notify, Ok(0)))
    }

    fn queue_if_due(&mut self, id: u64, queue: &mut VecDeque<u64>) {
        if !self.waiters.is_empty() && matches!(self.progress, Progress::Stale) {
            self.progress = Progress::Queued;
            queue.push_back(id);
        }
    }
}

impl Board {
    pub(super) fn add(&mut self, query: Arc<BoundStatement>, now: Instant) -> u64 {
        self.last_id += 1;
        let entry = Entry {
            query,
            progress: Progress::Stale,
            given: None,
            ready: None,
            waiters: Vec::new(),
            patient_since: now,
        };
        self.entries.insert(self.last_id, entry);
        self.last_id
    }

    pub(super) fn remove(&mut self, id: u64) {
        let waiters = self.entries.remove(&id).into_iter().flat_map(|it| it.waiters);
        self.woken.extend(waiters.map(|it| (it.notify, Err(closed()))));
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.entries.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Hands over the new rows or the error that the last run has left. They are recent only right after a wait.
    pub(super) fn take(&mut self, id: u64) -> Result<Option<VecDeque<Part>>> {
        let entry = self.entries.get_mut(&id).ok_or_else(closed)?;
        if let Progress::Ended(error) = &entry.progress {
            return Err(error.clone());
        }
        Ok(entry.ready.take().transpose()?.map(|(hash, parts)| {
            entry.given = Some(hash);
            parts
        }))
    }

    /// Registers a callback for the end of a wait, unless there is no need to wait.
    pub(super) fn wait(
        &mut self,
        id: u64,
        until: Until,
        now: Instant,
        notify: impl FnOnce() -> Changed,
    ) -> Result<Change> {
        let entry = self.entries.get_mut(&id).ok_or_else(closed)?;
        let is_over = match entry.progress {
            Progress::Ended(_) => true,
            Progress::Current(_) => entry.satisfies(until),
            Progress::Stale | Progress::Queued | Progress::Running { .. } => false,
        };
        if entry.report_if_overdue(self.outage.as_ref(), now) || is_over {
            return Ok(Change::Made(0));
        }
        self.last_id += 1;
        let (ticket, notify) = (self.last_id, notify());
        entry.waiters.push(Waiter {
            ticket,
            until,
            since: now,
            notify,
        });
        entry.queue_if_due(id, &mut self.queue);
        Ok(Change::Awaited(ticket))
    }

    /// Removes a waiter. Returns its callback, which the caller must drop after it has released its lock.
    pub(super) fn forget(&mut self, id: u64, ticket: u64) -> Option<Changed> {
        let waiters = &mut self.entries.get_mut(&id)?.waiters;
        let at = waiters.iter().position(|it| it.ticket == ticket)?;
        Some(waiters.swap_remove(at).notify)
    }

    /// Records an answer of the leader, and marks the queries whose pages it touches as stale.
    pub(super) fn note_answer(&mut self, touched: Option<&Touched>) {
        (self.is_following, self.outage) = (true, None);
        let Some(mut touched) = touched else { return };
        self.idle_changes = self.idle_changes.saturating_add(1);
        if self.schema.take_if(|it| is_touched(&it.pages, touched)).is_some() {
            touched = &Touched::All;
        }
        for (id, entry) in &mut self.entries {
            match &mut entry.progress {
                Progress::Current(pages) if is_touched(pages, touched) => {
                    entry.progress = Progress::Stale;
                    entry.queue_if_due(*id, &mut self.queue);
                }
                Progress::Running { missed, .. } => match (missed, touched) {
                    (Some(Touched::Pages(missed)), Touched::Pages(more)) if missed.len() < MOST_MISSED => {
                        missed.extend(more);
                    }
                    (missed @ None, _) => *missed = Some(touched.clone()),
                    (missed, _) => *missed = Some(Touched::All),
                },
                _ => {}
            }
        }
    }

    /// Records that a question to the leader has failed. Its answer was expected at `due`.
    pub(super) fn note_outage(&mut self, due: Instant, error: Error, now: Instant) {
        self.outage = Some((self.outage.as_ref().map_or(due, |it| it.0), error));
        for entry in self.entries.values_mut() {
            if !entry.waiters.is_empty() && entry.report_if_overdue(self.outage.as_ref(), now) {
                self.woken.extend(entry.wake());
            }
        }
    }

    /// Fails the polls whose query has not begun within their session's timeout. The query keeps its place.
    pub(super) fn report_backlog(&mut self, now: Instant) {
        // An outage has a report of its own.
        for id in self.queue.iter().filter(|_| self.outage.is_none()) {
            let Some(entry) = self.entries.get_mut(id) else {
                continue;
            };
            let timeout = entry.query.session().timeout();
            let is_overdue = |it: &Waiter| it.until == Until::Refreshed && now >= it.since + timeout;
            if entry.waiters.iter().any(is_overdue) {
                entry.ready = Some(Err(not_begun(timeout)));
                self.woken.extend(entry.wake());
            }
        }
    }

    /// Ends all watchers.
    pub(super) fn end(&mut self, error: &Error) {
        for entry in self.entries.values_mut() {
            if !matches!(entry.progress, Progress::Ended(_)) {
                entry.progress = Progress::Ended(error.clone());
                self.woken.extend(entry.wake());
            }
        }
    }

    /// Returns an upper bound of the runs that could begin now. The queue may still list closed watchers.
    pub(super) fn jobs(&self) -> usize {
        if self.is_following { self.queue.len() } else { 0 }
    }

    /// Returns the next run. The caller must pass its result to `finish`.
    pub(super) fn begin(&mut self) -> Option<Job> {
        while self.jobs() > 0 {
            let id = self.queue.pop_front()?;
            if let Some(entry) = self.entries.get_mut(&id)
                && matches!(entry.progress, Progress::Queued)
            {
                entry.progress = Progress::Running {
                    last_ticket: self.last_id,
                    missed: None,
                };
                let (query, schema) = (Arc::clone(&entry.query), self.schema.clone());
                return Some(Job { id, query, schema });
            }
        }
        None
    }

    pub(super) fn finish(&mut self, id: u64, result: Result<Reading>) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let Progress::Running {
            last_ticket,
            ref missed,
        } = entry.progress
        else {
            return;
        };
        let has_missed = |pages: &Footprint| missed.as_ref().is_some_and(|missed| is_touched(pages, missed));
        entry.progress = match result {
            Ok(reading) => {
                if self.schema.is_none() {
                    self.schema = reading.schema.filter(|it| !has_missed(&it.pages)).map(Arc::new);
                }
                entry.ready = (entry.given != Some(reading.hash)).then_some(Ok((reading.hash, reading.parts)));
                if entry.ready.is_some() {
                    self.idle_changes = 0;
                }
                match has_missed(&reading.pages) {
                    true => Progress::Stale,
                    false => Progress::Current(reading.pages),
                }
            }
            Err(error) if is_passing(&error) => {
                entry.ready = Some(Err(unknown(&error)));
                Progress::Stale
            }
            Err(error) if error.sqlite_code() == INTERRUPT => {
                entry.ready = Some(Err(error));
                Progress::Stale
            }
            Err(error) => Progress::Ended(error),
        };
        let has_failed = matches!(entry.ready, Some(Err(_))) || matches!(entry.progress, Progress::Ended(_));
        let is_current = matches!(entry.progress, Progress::Current(_));
        for waiter in std::mem::take(&mut entry.waiters) {
            let is_recent = is_current || waiter.ticket <= last_ticket;
            match has_failed || (is_recent && entry.satisfies(waiter.until)) {
                true => self.woken.push((waiter.notify, Ok(0))),
                false => entry.waiters.push(waiter),
            }
        }
        entry.queue_if_due(id, &mut self.queue);
    }
}
