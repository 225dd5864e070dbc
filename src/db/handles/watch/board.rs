//! Decides which watched query runs next, and what its watcher gets. It does no I/O and takes no lock.
//!
//! A query runs only while its caller wants rows, so neither a slow caller nor a stream of commits causes a backlog. A run sees all
//! changes that were reported before it began. The changes that are reported later are compared with the pages that it has read.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::vet::Views;
use crate::client::{Change, Changed, Touched};
use crate::db::handles::bound_statement::BoundStatement;
use crate::db::session::part::Part;
use crate::error::{Error, Kind, Result};

/// With more changed pages during one run, the query simply runs again.
const MOST_MISSED: usize = 1 << 16;

/// The pages on which a result depends, in ascending order. None if they are not known.
pub(super) type Footprint = Option<Vec<u32>>;

pub(super) struct Schema {
    pub(super) views: Views,
    pub(super) pages: Footprint,
}

pub(super) struct Job {
    pub(super) id: u64,
    pub(super) query: Arc<BoundStatement>,
    /// None if the run has to read it.
    pub(super) schema: Option<Arc<Schema>>,
}

/// The result of a run.
pub(super) struct Reading {
    pub(super) parts: VecDeque<Part>,
    pub(super) hash: u64,
    pub(super) pages: Footprint,
    /// Present if the run has read it. `pages` then includes the schema's.
    pub(super) schema: Option<Schema>,
}

enum Progress {
    /// The rows may differ from the last ones that were read.
    Stale,
    Queued,
    /// With the changes that were reported meanwhile, if any.
    Running(Option<Touched>),
    Current(Footprint),
    Ended(Error),
}

struct Entry {
    query: Arc<BoundStatement>,
    progress: Progress,
    /// Whether the caller has asked since it has last got something.
    is_wanted: bool,
    /// The hash of the last rows that were handed over, or are in `ready`.
    hash: Option<u64>,
    ready: Option<Result<VecDeque<Part>>>,
    waiters: Vec<(u64, Changed)>,
    /// When the watcher was opened or has last reported an outage.
    patient_since: Instant,
}

#[derive(Default)]
pub(super) struct Board {
    entries: HashMap<u64, Entry>,
    queue: VecDeque<u64>,
    /// No reported change has touched it.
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
    const BUSY: i32 = 5;
    match error.kind() {
        Kind::Sql => error.sqlite_code() & 0xff == BUSY,
        Kind::Invalid | Kind::Misuse | Kind::NoMemory | Kind::Shutdown | Kind::Stopped => false,
        _ => true,
    }
}

fn closed() -> Error {
    Error::new(Kind::Shutdown, "the watcher was closed during the call")
}

/// Above all not Timeout, which means that the rows are unchanged.
fn unknown(error: &Error) -> Error {
    Error::new(Kind::NoLeader, error.message()).at("it is not known whether the watched rows have changed")
}

impl Entry {
    fn overdue<'a>(&self, outage: Option<&'a (Instant, Error)>, now: Instant) -> Option<&'a Error> {
        let (since, error) = outage?;
        (now >= self.patient_since.max(*since) + self.query.session().timeout()).then_some(error)
    }

    fn wake(&mut self) -> impl Iterator<Item = (Changed, Result<u64>)> {
        self.waiters.drain(..).map(|(_, ready)| (ready, Ok(0)))
    }

    fn queue_if_due(&mut self, id: u64, queue: &mut VecDeque<u64>) {
        if self.is_wanted && self.ready.is_none() && matches!(self.progress, Progress::Stale) {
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
            is_wanted: false,
            hash: None,
            ready: None,
            waiters: Vec::new(),
            patient_since: now,
        };
        self.entries.insert(self.last_id, entry);
        self.last_id
    }

    pub(super) fn remove(&mut self, id: u64) {
        let waiters = self.entries.remove(&id).into_iter().flat_map(|it| it.waiters);
        self.woken.extend(waiters.map(|(_, ready)| (ready, Err(closed()))));
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.entries.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Hands over the new rows or the error. Without either, notes that the caller wants them.
    pub(super) fn take(&mut self, id: u64, now: Instant) -> Result<Option<VecDeque<Part>>> {
        let entry = self.entries.get_mut(&id).ok_or_else(closed)?;
        let ready = entry.ready.take();
        entry.is_wanted = ready.is_none() || !entry.waiters.is_empty();
        entry.queue_if_due(id, &mut self.queue);
        match (ready, &entry.progress) {
            (Some(ready), _) => ready.map(Some),
            (None, Progress::Ended(error)) => Err(error.clone()),
            (None, _) => entry.overdue(self.outage.as_ref(), now).map_or(Ok(None), |error| {
                entry.patient_since = now;
                Err(unknown(error))
            }),
        }
    }

    /// Registers a callback for the moment at which `take` has something, unless it has already.
    pub(super) fn wait(&mut self, id: u64, now: Instant, ready: impl FnOnce() -> Changed) -> Result<Change> {
        let entry = self.entries.get_mut(&id).ok_or_else(closed)?;
        let has_failed =
            matches!(entry.progress, Progress::Ended(_)) || entry.overdue(self.outage.as_ref(), now).is_some();
        if entry.ready.is_some() || has_failed {
            return Ok(Change::Made(0));
        }
        self.last_id += 1;
        entry.waiters.push((self.last_id, ready()));
        entry.is_wanted = true;
        entry.queue_if_due(id, &mut self.queue);
        Ok(Change::Awaited(self.last_id))
    }

    /// Returns the callback, for the caller to drop without its lock.
    pub(super) fn forget(&mut self, id: u64, ticket: u64) -> Option<Changed> {
        let waiters = &mut self.entries.get_mut(&id)?.waiters;
        let at = waiters.iter().position(|it| it.0 == ticket)?;
        Some(waiters.swap_remove(at).1)
    }

    /// Takes an answer of the leader.
    pub(super) fn note_answer(&mut self, touched: Option<&Touched>) {
        (self.is_following, self.outage) = (true, None);
        let Some(mut touched) = touched else { return };
        self.idle_changes = self.idle_changes.saturating_add(1);
        if self.schema.take_if(|it| is_touched(&it.pages, touched)).is_some() {
            touched = &Touched::All;
        }
        for (id, entry) in &mut self.entries {
            match (&mut entry.progress, touched) {
                (Progress::Current(pages), _) if is_touched(pages, touched) => {
                    entry.progress = Progress::Stale;
                    entry.queue_if_due(*id, &mut self.queue);
                }
                (Progress::Running(Some(Touched::Pages(missed))), Touched::Pages(more))
                    if missed.len() < MOST_MISSED =>
                {
                    missed.extend(more);
                }
                (Progress::Running(missed @ None), _) => *missed = Some(touched.clone()),
                (Progress::Running(missed), _) => *missed = Some(Touched::All),
                _ => {}
            }
        }
    }

    /// Takes the failure of a question to the leader, whose answer was due at `due`.
    pub(super) fn note_outage(&mut self, due: Instant, error: Error, now: Instant) {
        self.outage = Some((self.outage.as_ref().map_or(due, |it| it.0), error));
        for entry in self.entries.values_mut() {
            if entry.overdue(self.outage.as_ref(), now).is_some() {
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

    /// Returns how many runs could begin now, or more.
    pub(super) fn jobs(&self) -> usize {
        if self.is_following { self.queue.len() } else { 0 }
    }

    /// Returns the next run. `finish` has to follow.
    pub(super) fn begin(&mut self) -> Option<Job> {
        while self.jobs() > 0 {
            let id = self.queue.pop_front()?;
            if let Some(entry) = self.entries.get_mut(&id)
                && matches!(entry.progress, Progress::Queued)
            {
                entry.progress = Progress::Running(None);
                let (query, schema) = (Arc::clone(&entry.query), self.schema.clone());
                return Some(Job { id, query, schema });
            }
        }
        None
    }

    pub(super) fn finish(&mut self, id: u64, result: Result<Reading>) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let Progress::Running(missed) = &entry.progress else {
            return;
        };
        let has_missed = |pages: &Footprint| missed.as_ref().is_some_and(|missed| is_touched(pages, missed));
        entry.progress = match result {
            Ok(reading) => {
                if self.schema.is_none() {
                    self.schema = reading.schema.filter(|it| !has_missed(&it.pages)).map(Arc::new);
                }
                if entry.hash.replace(reading.hash) != Some(reading.hash) {
                    (entry.ready, self.idle_changes) = (Some(Ok(reading.parts)), 0);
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
            Err(error) => Progress::Ended(error),
        };
        if entry.ready.is_some() || matches!(entry.progress, Progress::Ended(_)) {
            self.woken.extend(entry.wake());
        }
        entry.queue_if_due(id, &mut self.queue);
    }
}
