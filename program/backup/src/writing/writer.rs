//! Writes one history: a full copy of a database, and then its changes.

use std::sync::Arc;

use dqlitepy::Version;
use dqlitepy_base::failure::{Failure, Result};
use ring::rand::{SecureRandom, SystemRandom};

use super::job::{Job, Target};
use super::setback;
use super::snapshot::Snapshot;
use crate::archive::catalog::{Catalog, PRECISION, history_ids_in};
use crate::archive::history::History;
use crate::archive::scope::{self, Scope};
use crate::cluster::databases::Listed;
use crate::cluster::source::{Hold, Reading, Survey, Take};
use crate::format::codec::Encoder;
use crate::format::names::{ClusterId, Format, HistoryId, Kind, Mark, PageHashes, Step};
use crate::format::notes::{CREATED, End, Note, Notes};
use crate::format::paths::CATALOG;
use crate::moment::Moment;
use crate::ownership::descent;
use crate::ownership::owners::Succession;
use crate::progress::Progress;

/// How many of the last histories a new one is compared with.
const RECENT: usize = 16;

/// A recent survey of the cluster, and the histories in the store that the cluster continues.
pub struct Origin {
    pub survey: Survey,
    pub succession: Succession,
    /// The state of the folder's catalog that is stored in place of the current one.
    pub catalog: Option<Arc<Snapshot>>,
    /// The state of all databases that is read in place of the current one.
    pub hold: Option<Arc<Hold>>,
}

impl Origin {
    pub fn new(survey: Survey, succession: Succession) -> Self {
        Self {
            survey,
            succession,
            catalog: None,
            hold: None,
        }
    }

    /// Makes this the origin of a hold that was taken after the survey `before`, and before its own.
    pub fn move_to(&mut self, hold: &Arc<Hold>, before: &Survey) {
        (self.survey.asked, self.survey.index) = (hold.asked, Some(hold.index));
        if let Some(databases) = &mut self.survey.databases {
            // These may have been deleted after the hold.
            for (name, listed) in before.databases.iter().flatten().filter(|(_, it)| it.has_tables()) {
                let changed = || Listed {
                    version: u64::MAX,
                    ..listed.clone()
                };
                databases.entry(name.clone()).or_insert_with(changed);
            }
        }
        self.hold = Some(Arc::clone(hold));
    }

    /// Whether storing this database tells a restore that all others are stored at the same index.
    pub fn completes_cycle(&self, job: &Job, database: &str) -> bool {
        self.hold.is_some() && database == CATALOG && job.databases.is_empty()
    }

    fn snapshot(&self, database: &str) -> Option<&Snapshot> {
        self.catalog.as_deref().filter(|_| database == CATALOG)
    }

    /// A read of the database has every write that was acknowledged before this moment.
    pub fn asked(&self, database: &str) -> Moment {
        self.snapshot(database)
            .map_or(self.survey.asked, |snapshot| snapshot.reading.asked)
    }

    fn read(
        &self,
        job: &Job,
        database: &str,
        since: Option<Version>,
        take: Take<'_>,
        progress: Progress<'_>,
    ) -> Result<Reading> {
        if let Some(hold) = &self.hold {
            return hold.date(
                job.source
                    .read(self.survey.cluster, database, since, Some(hold.index), take, progress),
            );
        }
        match self.snapshot(database) {
            Some(snapshot) => snapshot.replay(since, take),
            None => job
                .source
                .read(self.survey.cluster, database, since, None, take, progress)
                .inspect(|reading| job.files.wait(&*job.source, database, reading)),
        }
    }

    /// Returns a copy whose survey lists only this database. Waiting work then does not keep a long list in memory.
    pub fn for_database(&self, database: &str) -> Self {
        let survey = &self.survey;
        let entry = survey
            .find(database)
            .map(|listed| (database.to_owned(), listed.clone()));
        Self {
            survey: Survey {
                leader: survey.leader.clone(),
                databases: survey.databases.as_ref().map(|_| entry.into_iter().collect()),
                ..*survey
            },
            succession: self.succession.clone(),
            catalog: self.catalog.clone(),
            hold: self.hold.clone(),
        }
    }
}

/// What `Writer::begin` has stored.
pub enum Begun {
    Copy(Box<Writer>),
    /// The database is missing or empty.
    Nothing {
        /// The store still had it, and now has a record of its deletion.
        was_deleted: bool,
        /// The entry of the raft log after which it was found empty, if that is known.
        index: Option<u64>,
    },
}

/// What `Writer::advance` found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The store has the current state.
    Current,
    /// The store has the current state, but it comes from a restore and needs a new history.
    Replaced,
    /// The database was deleted, and the history records that.
    Deleted,
    /// The raft log is shorter than before, so the cluster has lost writes. Nothing was stored, and the history ends.
    WentBack,
}

/// The end of a history that this process is writing.
pub struct Writer {
    database: String,
    id: HistoryId,
    /// The last stored step, and the hashes of the database's pages after it.
    last: Step,
    hashes: PageHashes,
    /// The version of the last read whose result is stored, and the leader that answered it.
    version: Option<Version>,
    leader: String,
    /// The last moment and log index at which the database was seen in the state of `last`.
    confirmed: Moment,
    index: u64,
    /// How many uploads of the next step have failed.
    failed_uploads: u32,
    /// The mark that is in the store.
    mark: Option<Mark>,
    /// The clock was set during this history.
    has_jumped: bool,
    /// The history has the note `Cycles`.
    pub has_cycles: bool,
}

/// Numbers a new history. Returns its id in the epoch of the cluster's previous history, and that history.
fn next_id(target: &Target, origin: &Origin, database: &str) -> Result<(HistoryId, Option<History>)> {
    let mut random = [0; 8];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| Failure::new("the system has no random numbers"))?;
    let cluster = origin.succession.cluster;
    let ids = history_ids_in(Format::V2, &*target.store, database)?;
    let mut own: Vec<HistoryId> = ids.iter().copied().filter(|id| id.cluster == cluster).collect();
    let epoch = own.iter().map(|id| id.epoch).max();
    own.retain(|id| Some(id.epoch) == epoch);
    if own.len() > 2 {
        own = scope::select(&own, &Notes::load(&*target.store, database)?, Scope::Newest);
    }
    let recent = own[own.len().saturating_sub(RECENT)..].iter();
    let recent: Vec<History> = recent
        .map(|id| History::load(&*target.store, database, *id))
        .collect::<Result<_>>()?;
    let previous = recent
        .into_iter()
        .max_by_key(|history| history.states.last().map(|state| state.index));
    let id = HistoryId {
        sequence: ids.last().map_or(1, |last| last.sequence.saturating_add(1)),
        epoch: previous.as_ref().map_or(0, |history| history.id.epoch),
        cluster,
        // No state of a history is older than its beginning.
        began: origin.hold.as_ref().map_or_else(Moment::now, |hold| hold.answered).wall,
        random: u64::from_be_bytes(random),
    };
    Ok((id, previous))
}

/// Whether a restore would bring back a database that the cluster lacked after the log entry `index`.
///
/// A cluster whose log is shorter than the backup has lost the database, and has not deleted it. A database that only an
/// earlier cluster or 0.2 has stored may be waiting for its restore, so it counts only with `inherits`, and only if
/// this cluster descends from that one.
fn has_unrecorded_deletion(
    job: &Job,
    origin: &Origin,
    database: &str,
    index: Option<u64>,
    inherits: bool,
) -> Result<bool> {
    let target = &job.target;
    let catalog = Catalog::load(&*target.store, database, &origin.succession, Scope::Newest)?;
    let Some(newest) = catalog.newest().filter(|newest| !newest.state().is_deletion()) else {
        return Ok(false);
    };
    let is_own = origin.survey.cluster.known() == Some(newest.history.id.cluster);
    if is_own {
        let is_lost =
            catalog.notes.kept.contains(&newest.history.id) || setback::check(job, database, newest.history, index)?;
        return Ok(!is_lost && index >= Some(newest.state().index));
    }
    let writer = newest.history.id.cluster;
    let descends = origin.succession.descends_from(writer);
    // For a writer with an id, the claim of the store has warned.
    if !descends && writer == ClusterId::UNKNOWN {
        log::warn!("{}", descent::absence_warning(&*target.store, database));
    }
    Ok(inherits && descends)
}

/// Notes a database's deletion, so that the operator may remove its histories. Errors are ignored: a restore then asks the
/// operator to remove the notes too.
pub(super) fn note_deletion(target: &Target, database: &str) {
    let _ = Note::Deleted.write(&*target.store, database);
    for cluster in Notes::load(&*target.store, database).unwrap_or_default().stored {
        let _ = target.store.delete(&Note::Stored(cluster).path(database));
    }
}

/// Returns the step that stores a reading. The encoder fills in the fields that describe the file.
fn step(number: u64, kind: Kind, reading: &Reading, checksum: u64) -> Step {
    // Times are rounded down, and this one must not be too early.
    let time = reading.answered.wall.next();
    Step {
        format: Format::V2,
        number,
        attempt: 0,
        index: reading.version.map_or(0, |version| version.index),
        kind,
        time,
        confirmed: reading.asked.by_clock_of(reading.answered).wall,
        previous_confirmed: time,
        pages: if kind == Kind::Deleted { 0 } else { reading.pages },
        checksum,
        is_encrypted: false,
        file_bytes: 0,
        file_hash: 0,
    }
}

impl Writer {
    /// Begins a history with a full copy. If the database is gone and the store does not know that, it records the
    /// deletion instead; with `inherits` also for a database that only an earlier cluster has stored.
    pub fn begin(job: &Job, origin: &Origin, database: &str, inherits: bool, progress: Progress<'_>) -> Result<Begun> {
        let (target, survey) = (&job.target, &origin.survey);
        // Reading a database that does not exist would create it.
        if survey.lacks(database) && !has_unrecorded_deletion(job, origin, database, survey.index, inherits)? {
            return Ok(Begun::Nothing {
                was_deleted: false,
                index: survey.index,
            });
        }
        let (mut id, previous) = next_id(target, origin, database)?;
        target.store.remove_unfinished();
        let mut hashes = PageHashes::new(id);
        let mut encoder = target.encoder()?;
        let mut take = |number, page: &[u8]| {
            hashes.set(number, hashes.hash(number, page));
            encoder.write(page)
        };
        let reading = origin.read(job, database, None, &mut take, progress)?;
        let index = reading.version.map(|version| version.index);
        let continues_log = match &previous {
            Some(previous) => index.is_some() && !setback::check(job, database, previous, index)?,
            None => false,
        };
        if !continues_log {
            id.epoch = id.sequence;
        }
        if reading.is_empty {
            drop(encoder);
            let was_deleted = has_unrecorded_deletion(job, origin, database, index, inherits)?;
            if was_deleted {
                target
                    .encoder()?
                    .finish(database, id, step(0, Kind::Deleted, &reading, 0))?;
                note_deletion(target, database);
            }
            return Ok(Begun::Nothing { was_deleted, index });
        }
        let has_cycles = origin.completes_cycle(job, database);
        if has_cycles {
            Note::Cycles(id).write(&*target.store, database)?;
        }
        let last = encoder.finish(database, id, step(0, Kind::Full, &reading, hashes.checksum()))?;
        // A store may forbid replacing and deleting files. After another failure, the next full copy tries again.
        let _ = Note::Stored(id.cluster).write(&*target.store, database);
        if target.store.read(CREATED).is_ok_and(|mark| mark.is_some()) {
            let _ = target.store.delete(CREATED);
        }
        Ok(Begun::Copy(Box::new(Self {
            database: database.to_owned(),
            id,
            last,
            hashes,
            version: reading.version,
            leader: survey.leader.clone(),
            confirmed: reading.asked.by_clock_of(reading.answered),
            index: index.unwrap_or(0),
            failed_uploads: 0,
            mark: None,
            has_jumped: false,
            has_cycles,
        })))
    }

    pub fn id(&self) -> HistoryId {
        self.id
    }

    pub fn last(&self) -> &Step {
        &self.last
    }

    /// The store has every write that was acknowledged before this moment.
    pub fn confirmed(&self) -> Moment {
        self.confirmed
    }

    /// The store has the database's state after this entry of the raft log.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Whether each read transfers the whole database.
    pub fn reads_dumps(&self) -> bool {
        self.version.is_none()
    }

    /// Takes the survey as proof that the store is still current, if it is one. Returns false if `advance` is needed.
    pub fn confirm(&mut self, survey: &Survey) -> bool {
        let is_current = !self.reads_dumps()
            && self.failed_uploads == 0
            && survey.shows_no_change(&self.database, self.index)
            && !self.confirmed.has_jump_to(survey.asked);
        if is_current && self.confirmed.is_before(survey.asked) {
            (self.confirmed, self.index) = (survey.asked, survey.index.unwrap_or(self.index));
        }
        is_current
    }

    /// Stores the pages that have changed, if any. After a failure the next call stores them.
    pub fn advance(&mut self, job: &Job, origin: &Origin) -> Result<Outcome> {
        let target = &job.target;
        let mut encoder = None;
        let mut changes = Vec::new();
        let mut received = false;
        let mut take = |number: u32, page: &[u8]| {
            received = true;
            let hash = self.hashes.hash(number, page);
            if self.hashes.get(number) == Some(hash) {
                return Ok(());
            }
            changes.push((number, hash));
            let encoder = match &mut encoder {
                Some(encoder) => encoder,
                None => encoder.insert(target.encoder()?),
            };
            encoder.write(&number.to_be_bytes())?;
            encoder.write(page)
        };
        let reading = origin.read(job, &self.database, self.version, &mut take, &mut |_, _| true)?;
        if reading.version.is_some_and(|version| version.index < self.index) {
            return Ok(Outcome::WentBack);
        }
        let mut outcome = Outcome::Current;
        // Equal pages after a long pause do not show that they were equal all the time: an empty step records the gap.
        let hides_gap = received && reading.answered.since(self.confirmed) > PRECISION;
        // All times of one state come from the same setting of the clock, so that none of them spans a jump.
        let follows_jump = self.confirmed.has_jump_to(reading.answered);
        self.has_jumped |= follows_jump;
        // A failed upload may have arrived, and only a later file with its number supersedes it.
        let follows_failure = self.failed_uploads > 0;
        let needs_step = hides_gap || follows_jump || follows_failure || self.has_cycles;
        if reading.is_empty {
            self.store(target.encoder()?, Kind::Deleted, &reading, &[])?;
            note_deletion(target, &self.database);
            outcome = Outcome::Deleted;
        } else if encoder.is_some() || reading.pages != self.last.pages || needs_step {
            let encoder = encoder.map_or_else(|| target.encoder(), Ok)?;
            self.store(encoder, Kind::Changes, &reading, &changes)?;
        }
        if outcome == Outcome::Current && reading.is_complete && reading.version.is_some() {
            // Another leader cannot tell what has changed. The same leader can, unless it restored or restarted.
            let leader = job.source.leader().unwrap_or_default();
            if leader == self.leader || changes.len() > reading.pages as usize / 2 {
                outcome = Outcome::Replaced;
            }
            self.leader = leader;
        }
        self.version = reading.version;
        self.index = reading.version.map_or(self.index, |version| version.index);
        self.confirmed = reading.asked.by_clock_of(reading.answered);
        Ok(outcome)
    }

    fn store(&mut self, encoder: Encoder<'_>, kind: Kind, reading: &Reading, changes: &[(u32, u64)]) -> Result<()> {
        let mut step = step(self.last.number + 1, kind, reading, 0);
        step.attempt = self.failed_uploads;
        step.index = step.index.max(self.index);
        step.previous_confirmed = self.confirmed.wall;
        step.checksum = self.hashes.checksum_after(step.pages, changes);
        self.failed_uploads += 1;
        self.last = encoder.finish(&self.database, self.id, step)?;
        self.failed_uploads = 0;
        for (number, hash) in changes {
            self.hashes.set(*number, *hash);
        }
        self.hashes.resize(step.pages);
        Ok(())
    }

    /// Writes the last mark, and a note that spares restores the listing of this history.
    pub fn end(mut self, target: &Target) -> Result<()> {
        self.mark(target)?;
        if self.failed_uploads == 0 && !self.has_jumped {
            let end = End {
                index: self.index,
                confirmed: self.confirmed.wall,
            };
            // Without the note, a restore only needs one more request.
            let _ = Note::End(self.id, end).write(&*target.store, &self.database);
        }
        Ok(())
    }

    /// Whether the mark in the store names the last step, and has reached the surveyed version. A version can rise while all
    /// pages stay the same, and `status --check --backup` would take a mark that lags for lost steps.
    pub fn is_marked(&self, survey: &Survey) -> bool {
        let version = survey.find(&self.database).map(|it| it.version);
        self.mark
            .is_some_and(|mark| mark.number == self.last.number && Some(mark.index) >= version)
    }

    /// Records which step is the last one, and until when it was current.
    pub fn mark(&mut self, target: &Target) -> Result<()> {
        let mark = Mark {
            number: self.last.number,
            index: self.index,
            confirmed: self.confirmed.wall,
        };
        if self.mark == Some(mark) {
            return Ok(());
        }
        let folder = self.id.folder(&self.database);
        target.store.write(&format!("{folder}/{}", mark.name()), &[])?;
        if let Some(previous) = self.mark.replace(mark) {
            // The store may forbid deletions, and an old mark does no harm.
            let _ = target.store.delete(&format!("{folder}/{}", previous.name()));
        }
        Ok(())
    }
}
