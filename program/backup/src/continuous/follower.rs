//! The continuous backup of one database.
//!
//! A follower has no thread and no connection of its own. After each survey the supervisor in `follow` asks it what it
//! needs, and lends it to a thread for one turn of reading and writing.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use super::pool::Pool;
use super::task::{RetryLog, Stop};
use super::upkeep::{Allowance, Upkeep};
use crate::archive::catalog::is_overtaken;
use crate::cluster::source::Survey;
use crate::moment::Moment;
use crate::writing::files_first::FILES;
use crate::writing::job::Job;
use crate::writing::writer::{Begun, Origin, Outcome, Writer};

/// A database is read at every second survey at most. The value is a little below the time for two of them.
pub(super) const READ_EVERY: Duration = Duration::from_millis(900);
const MARK_EVERY: Duration = Duration::from_secs(10);
/// How often a database without tables is read if the leader cannot tell whether it has changed.
const EMPTY_EVERY: Duration = Duration::from_secs(10);
/// The pause after reading a dump or a failed full copy, as a multiple of its duration. It limits the leader's load.
const PAUSE_FACTOR: u32 = 4;
/// Two continuous backups of go-dqlite overtake each other. Each then waits this long before it begins anew at once again.
const CATCH_UP_EVERY: Duration = Duration::from_secs(30);

/// What a follower does in one turn.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Turn {
    /// Read the database and store what has changed.
    pub reads: bool,
    /// Record in the store until when the last state was current.
    pub marks: bool,
}

/// The last read of a database that was empty.
#[derive(Clone, Copy)]
struct EmptyRead {
    at: Moment,
    index: Option<u64>,
}

/// What the continuous backup knows about one database.
pub struct Follower {
    job: Arc<Job>,
    database: String,
    /// Whether a deletion is also recorded if only an earlier cluster has stored the database.
    inherits: bool,
    /// None before the first full copy, and while the database is empty.
    writer: Option<Box<Writer>>,
    /// The previous history, until it has got its last mark.
    retired: Option<Box<Writer>>,
    empty: Option<EmptyRead>,
    /// The store has every write to the database that was acknowledged before this moment.
    confirmed: Option<Moment>,
    /// When the last read began, and how long after that the next one may begin.
    pause: Option<(Moment, Duration)>,
    marked: Option<Moment>,
    /// When a history last began because another backup had overtaken the previous one.
    caught_up: Option<Moment>,
    /// No survey confirms the database until a read has succeeded.
    pub(super) is_outdated: bool,
    upkeep: Upkeep,
    log: RetryLog,
}

impl Follower {
    pub fn new(job: Arc<Job>, database: &str, inherits: bool) -> Self {
        Self {
            upkeep: Upkeep::new(Arc::clone(&job), database),
            job,
            database: database.to_owned(),
            inherits,
            writer: None,
            retired: None,
            empty: None,
            confirmed: None,
            pause: None,
            marked: None,
            caught_up: None,
            is_outdated: false,
            log: RetryLog::new(format!("the backup of {database}")),
        }
    }

    pub fn database(&self) -> &str {
        &self.database
    }

    pub fn confirmed(&self) -> Option<Moment> {
        self.confirmed
    }

    /// Whether the history has lost files, and no new one has replaced it yet.
    pub(super) fn is_damaged(&self) -> bool {
        self.writer.is_some() && self.upkeep.has_found_damage()
    }

    /// Whether the next read is a full copy.
    pub fn lacks_history(&self) -> bool {
        self.writer.is_none()
    }

    /// The last index of the log at which the database was seen.
    pub(super) fn index(&self) -> u64 {
        let empty = self.empty.and_then(|empty| empty.index);
        // Directly after a deletion that is unknown.
        self.writer.as_deref().map(Writer::index).or(empty).unwrap_or(u64::MAX)
    }

    pub(super) fn last_step_index(&self) -> u64 {
        self.writer.as_ref().map_or(0, |writer| writer.last().index)
    }

    pub(super) fn has_cycles(&self) -> bool {
        self.writer.as_ref().is_some_and(|writer| writer.has_cycles)
    }

    pub(super) fn may_continue_cycles(&self) -> bool {
        self.has_cycles() && !self.upkeep.is_full_copy_due()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pause.is_some_and(|(began, pause)| began.elapsed() < pause)
    }

    /// Whether a mark has to follow the next read.
    pub(super) fn is_mark_due(&self) -> bool {
        self.writer.is_none() || self.retired.is_some() || self.marked.is_none_or(|at| at.elapsed() >= MARK_EVERY)
    }

    /// Whether the database is gone, and the store needs nothing more.
    pub fn is_done(&self, survey: &Survey) -> bool {
        self.empty.is_some() && !self.is_outdated && self.retired.is_none() && survey.lacks(&self.database)
    }

    /// Takes the survey as proof that the store is current, if it is one. Returns false if the database has to be read.
    pub fn confirm(&mut self, survey: &Survey) -> bool {
        let is_current = match (&mut self.writer, self.empty) {
            _ if self.is_outdated => false,
            (Some(writer), _) => writer.confirm(survey),
            (None, Some(empty)) => match survey.find(&self.database) {
                Some(listed) if listed.has_tables() => false,
                Some(_) => (empty.index).is_some_and(|index| survey.shows_no_change(&self.database, index)),
                None => survey.lacks(&self.database) || empty.at.elapsed() < EMPTY_EVERY,
            },
            (None, None) => false,
        };
        if is_current && self.confirmed.is_none_or(|confirmed| confirmed.is_before(survey.asked)) {
            self.confirmed = Some(survey.asked);
        }
        self.note_files();
        is_current
    }

    fn note_files(&self) {
        if let Some(writer) = self.writer.as_ref().filter(|_| self.database == FILES) {
            self.job.files.note_stored(writer.index());
        }
    }

    /// Returns the turn that is due after a survey. The default turn means that nothing is due.
    pub fn next_turn(&mut self, survey: &Survey, allowance: &mut Allowance) -> Turn {
        let is_current = self.confirm(survey);
        // A turn for a mark alone would delay the read that follows the pause.
        if self.is_paused() && !is_current {
            return Turn::default();
        }
        let reads = !is_current;
        let unmarked = self.marked.map_or(Duration::MAX, Moment::elapsed);
        let marks = self.writer.as_ref().is_some_and(|writer| {
            unmarked >= MARK_EVERY && (!writer.is_marked(survey) || allowance.take_idle_mark(unmarked))
        });
        Turn {
            reads,
            marks: marks || self.retired.is_some() || (reads && self.writer.is_none()),
        }
    }

    /// Reads and writes. Failures are logged, and the next turn tries again.
    pub fn take_turn(&mut self, turn: Turn, origin: &Origin) {
        let began = Moment::now();
        let stored = if turn.reads { self.store_changes(origin) } else { Ok(()) };
        if turn.reads {
            self.is_outdated &= stored.is_err();
            let is_expensive = self.writer.as_deref().map_or(stored.is_err(), Writer::reads_dumps);
            let pause = began.elapsed() * if is_expensive { PAUSE_FACTOR + 1 } else { 0 };
            self.pause = Some((began, pause.max(READ_EVERY)));
        }
        self.note_files();
        // A mark is worth a try after a failure too: it records until when the last state is known to be current.
        let marked = if turn.marks { self.write_marks() } else { Ok(()) };
        self.log.note(&self.job.metrics, stored.and(marked));
    }

    /// Records in the store until when the last state was current.
    fn write_marks(&mut self) -> Result<()> {
        if let Some(retired) = self.retired.take() {
            // Without its last mark, the old history only seems to end a little earlier.
            let _ = retired.end(&self.job.target);
        }
        let Some(writer) = &mut self.writer else {
            return Ok(());
        };
        self.marked = Some(Moment::now());
        writer.mark(&self.job.target)
    }

    /// Ends the history. Without its last mark, it only seems to end a little earlier.
    pub fn end(&mut self) {
        let cluster = self.writer.as_ref().map(|writer| writer.id().cluster);
        for writer in [self.retired.take(), self.writer.take()].into_iter().flatten() {
            let _ = writer.end(&self.job.target);
        }
        if let Some(cluster) = cluster {
            self.upkeep.finish_retention(cluster);
        }
    }

    fn store_changes(&mut self, origin: &Origin) -> Result<()> {
        // Either all steps of a history complete a cycle, or none.
        let continues = match origin.completes_cycle(&self.job, &self.database) {
            true => self.may_continue_cycles(),
            false => !self.has_cycles(),
        };
        let Some(writer) = self.writer.as_mut().filter(|_| continues) else {
            return self.begin(origin);
        };
        let database = &self.database;
        // Dumps have no log index, so every other backup begins a higher epoch.
        let may_catch_up = writer.reads_dumps() && self.caught_up.is_none_or(|at| at.elapsed() >= CATCH_UP_EVERY);
        if may_catch_up && is_overtaken(&*self.job.target.store, database, writer.id())? {
            self.caught_up = Some(Moment::now());
            self.retired = self.writer.take();
            return self.begin(origin);
        }
        let outcome = writer.advance(&self.job, origin)?;
        self.confirmed = Some(writer.confirmed());
        match outcome {
            Outcome::Current => {}
            Outcome::Replaced => self.upkeep.request_full_copy(),
            Outcome::Deleted => {
                log::info!("{database} was deleted; its backups stay");
                self.retired = self.writer.take();
            }
            Outcome::WentBack => {
                let message = format!("the cluster has lost a part of its log; the earlier backups of {database} stay");
                log::error!("{message}");
                self.retired = self.writer.take();
                return self.begin(origin);
            }
        }
        Ok(())
    }

    fn begin(&mut self, origin: &Origin) -> Result<()> {
        let at = Moment::now();
        let begun = Writer::begin(&self.job, origin, &self.database, self.inherits, &mut |_, _| true)?;
        self.inherits = false;
        match begun {
            Begun::Copy(writer) => {
                self.confirmed = Some(writer.confirmed());
                self.adopt(writer);
            }
            Begun::Nothing { was_deleted, index } => {
                if was_deleted {
                    log::info!("{} was deleted; its backups stay", self.database);
                }
                if self.job.databases.contains(&self.database) {
                    return Err(Failure::new("the cluster has no database of this name or path"));
                }
                self.retired = self.writer.take().or(self.retired.take());
                self.empty = Some(EmptyRead { at, index });
                self.confirmed = Some(origin.asked(&self.database));
            }
        }
        Ok(())
    }

    /// Continues with a new history.
    fn adopt(&mut self, writer: Box<Writer>) {
        let (database, store) = (&self.database, self.job.target.store.name());
        let size = indicatif::BinaryBytes(writer.last().database_bytes());
        log::info!("stored a full copy of {database} ({size}) in {store}; its changes follow");
        if let Some(previous) = self.writer.replace(writer) {
            // A later mark would make a damaged history look newer than its replacement.
            self.retired = (!self.upkeep.has_found_damage()).then_some(previous);
        }
        (self.empty, self.marked) = (None, None);
        self.upkeep.restart();
    }

    /// Switches to a new history if its full copy is ready, and starts the background work that is due.
    pub fn maintain(&mut self, origin: &Origin, pool: &Pool, allowance: &mut Allowance, stop: &Stop) {
        if let Some(writer) = self.upkeep.collect() {
            self.adopt(writer);
        }
        if let Some(writer) = &self.writer {
            self.upkeep.start_due(writer, origin, pool, allowance, stop);
        }
    }
}
