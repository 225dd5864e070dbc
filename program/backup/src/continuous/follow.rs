//! The continuous backup of a cluster.
//!
//! One thread surveys the cluster twice a second, and gives the databases that have changed to a fixed number of other
//! threads. An unchanged database costs the cluster no request.

mod cycle;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::Result;
use serde_json::Value;

use self::cycle::Cycles;
use super::follower::{Follower, Turn};
use super::gate::Gate;
use super::pool::{Pending, Pool};
use super::task::{RetryLog, Stop};
use super::upkeep::Allowance;
use crate::archive::catalog;
use crate::cluster::databases::{Listed, cannot_list};
use crate::cluster::source::Survey;
use crate::format::names::ClusterId;
use crate::format::paths::{CATALOG, is_generated};
use crate::moment::Moment;
use crate::ownership::claim::{Standing, Verdict};
use crate::ownership::heartbeat::{
    Coverage, EXPIRY, RENEW_EVERY, lacks_heartbeat, last_single_backup, note_stop, write_heartbeat,
};
use crate::ownership::twins;
use crate::variation::keeps;
use crate::writing::absences;
use crate::writing::files_first::FILES;
use crate::writing::job::Job;
use crate::writing::writer::Origin;

const SURVEY_EVERY: Duration = Duration::from_millis(500);
/// How often a running cycle looks for finished reads.
const ADVANCE_EVERY: Duration = Duration::from_millis(20);
/// After a stop, the last marks are written for at most this long. A missing one only makes a history seem shorter.
const LAST_MARKS: Duration = Duration::from_secs(3);
/// After a stop, the folder's catalog needs two surveys, and a failed upload another one.
const LAST_ROUNDS: usize = 4;
/// So many cycles are tried before those.
const LAST_CYCLES: usize = 3;

/// Separate threads for each kind of work, so that long copies do not delay the changes of other databases.
pub struct Pools {
    pub changes: Pool,
    pub first_copies: Pool,
    pub upkeep: Pool,
}

/// Holds the `Follower` that backs up one database. While a worker thread runs it, `follower` is None and `turn` is pending.
struct Followed {
    follower: Option<Box<Follower>>,
    turn: Pending<Box<Follower>>,
    /// The backup has every write that was acknowledged before this moment. It is a copy of `Follower::confirmed`, which cannot
    /// be read while a worker thread runs the follower.
    confirmed: Option<Moment>,
    /// A copy of `Follower::is_damaged`.
    is_damaged: bool,
    /// Only the files of `run` have one, because the threads of the other pools wait for them.
    own_pool: Option<Pool>,
}

impl Followed {
    fn start_due(&mut self, origin: &Origin, pools: &Pools, allowance: &mut Allowance, stop: &Stop) {
        if let Some(follower) = &mut self.follower {
            follower.maintain(origin, &pools.upkeep, allowance, stop);
            let turn = follower.next_turn(&origin.survey, allowance);
            self.confirmed = follower.confirmed();
            self.start(turn, origin, pools);
        }
    }

    fn start(&mut self, turn: Turn, origin: &Origin, pools: &Pools) {
        let Some(mut follower) = self.follower.take_if(|_| turn != Turn::default()) else {
            return;
        };
        let pool = if let Some(own) = &self.own_pool {
            own
        } else if follower.lacks_history() {
            &pools.first_copies
        } else {
            &pools.changes
        };
        let origin = origin.for_database(follower.database());
        self.turn = pool.start(move || {
            follower.take_turn(turn, &origin);
            Ok(follower)
        });
    }
}

/// Keeps a follower for each database, and decides after each survey which of them have work.
pub struct Supervisor {
    job: Arc<Job>,
    stop: Stop,
    pub pools: Pools,
    followed: BTreeMap<String, Followed>,
    /// Whether the cluster may write to the store, and when that was last checked.
    verdict: Option<(Verdict, Moment)>,
    /// The first survey of the present leader's term, from which the heartbeats are made.
    first_survey: Option<Survey>,
    /// The last check of the store has failed.
    is_store_failing: bool,
    /// The store was searched for databases that were deleted while no backup ran.
    has_searched: bool,
    /// `last_single_backup` as of the last search.
    single_backup: Option<Value>,
    /// When the last survey began whose databases all have a follower.
    surveyed: Option<Moment>,
    /// When the backup began, or when it last noticed that the clock was set.
    clock_set: Moment,
    /// The moment and the log index of a survey with which the store has not caught up yet.
    unconfirmed: Option<(Moment, Option<u64>)>,
    pub(crate) cycles: Cycles,
    gate: Gate,
    gate_log: RetryLog,
    survey_log: RetryLog,
    store_log: RetryLog,
}

/// Follows the cluster until `stop`, then stores the last changes.
pub fn run(job: &Arc<Job>, stop: &Stop) {
    let pools = || -> Result<Pools> {
        Ok(Pools {
            changes: Pool::new(8)?,
            first_copies: Pool::new(4)?,
            upkeep: Pool::new(2)?,
        })
    };
    let mut supervisor = match pools() {
        Ok(pools) => Supervisor::new(job, stop, pools),
        Err(failure) => return log::error!("{failure}"),
    };
    while !stop.is_requested() {
        let began = Moment::now();
        supervisor.tick();
        while supervisor.advance_cycle() && began.elapsed() < SURVEY_EVERY && !stop.wait(ADVANCE_EVERY) {}
        stop.wait(SURVEY_EVERY.saturating_sub(began.elapsed()).max(SURVEY_EVERY / 5));
    }
    supervisor.finish(&|_| thread::sleep(Duration::from_millis(5)));
}

/// The name of a database wins over a path.
fn may_be_path(given: &str, survey: &Survey) -> bool {
    let has_tables = |name: &str| survey.find(name).is_some_and(Listed::has_tables);
    has_tables(CATALOG) && !has_tables(given) && !is_generated(given)
}

impl Supervisor {
    pub fn new(job: &Arc<Job>, stop: &Stop, pools: Pools) -> Self {
        Self {
            job: Arc::clone(job),
            stop: stop.clone(),
            pools,
            followed: BTreeMap::new(),
            verdict: None,
            first_survey: None,
            is_store_failing: false,
            has_searched: false,
            single_backup: None,
            surveyed: None,
            clock_set: Moment::now(),
            unconfirmed: None,
            cycles: Cycles::default(),
            gate: Gate::default(),
            gate_log: RetryLog::new(format!("the backup of {CATALOG}")),
            survey_log: RetryLog::new("listing the databases for the backup".to_owned()),
            store_log: RetryLog::new(format!("the check of {}", job.target.store.name())),
        }
    }

    /// Surveys the cluster, and starts the work that is due.
    pub fn tick(&mut self) {
        self.collect();
        if let Some(origin) = &mut self.survey() {
            self.unconfirmed
                .get_or_insert((origin.survey.asked, origin.survey.index));
            if !self.work_in_cycles(origin) {
                self.work_separately(origin);
            }
        } else {
            self.cycles.note_outage();
        }
        self.note_confirmed();
    }

    /// Reads each changed database in its present state.
    fn work_separately(&mut self, origin: &mut Origin) {
        let has_files = origin.survey.find(FILES).is_some_and(Listed::has_tables);
        self.job
            .files
            .set_followed(has_files && self.followed.contains_key(FILES));
        let mut allowance = Allowance::new(self.followed.len());
        for (_, followed) in self.followed.iter_mut().filter(|(name, _)| *name != CATALOG) {
            followed.start_due(origin, &self.pools, &mut allowance, &self.stop);
        }
        if self.pass_gate(origin)
            && let Some(followed) = self.followed.get_mut(CATALOG)
        {
            followed.start_due(origin, &self.pools, &mut allowance, &self.stop);
        }
    }

    fn note_confirmed(&mut self) {
        // The cluster alone confirms an idle database, without the store. So the metrics advance only while the store is sound.
        let is_sound = !self.is_store_failing && !self.followed.values().any(|it| it.is_damaged);
        if let Some(confirmed) = self.confirmed().filter(|_| is_sound) {
            self.job.metrics.confirm(confirmed);
            if let Some((_, index)) = self.unconfirmed.take_if(|(asked, _)| !confirmed.is_before(*asked)) {
                self.job.metrics.confirm_index(index);
            }
        }
    }

    /// The store has every write to every database that was acknowledged before this moment.
    fn confirmed(&self) -> Option<Moment> {
        // None sorts first, so one database without a backup keeps the result from advancing.
        let moments = self.followed.values().map(|followed| followed.confirmed);
        (moments.chain([self.surveyed])).min_by_key(|moment| moment.map(|moment| moment.steady))?
    }

    /// Gives `origin` the state of the folder's catalog that may be stored. Returns false if its follower has to wait.
    fn pass_gate(&mut self, origin: &mut Origin) -> bool {
        let survey = &origin.survey;
        if survey.find(CATALOG).is_none() {
            self.gate = Gate::default();
            return true;
        }
        let Some(follower) = self.followed.get_mut(CATALOG).and_then(|it| it.follower.as_mut()) else {
            return false;
        };
        follower.is_outdated |= follower.has_cycles();
        let may_pass = follower.confirm(survey) || {
            let confirmed = |name: &str| self.followed.get(name).map_or(Some(survey.asked), |it| it.confirmed);
            let advanced = self.gate.advance(&self.job, survey, &confirmed);
            self.gate_log.note(&self.job.metrics, advanced) == Some(true)
        };
        self.follow_named(survey);
        origin.catalog.clone_from(&self.gate.released);
        may_pass
    }

    /// Adds followers for what the user has named. A path needs the catalog, and each database that gets that path.
    fn follow_named(&mut self, survey: &Survey) {
        let job = Arc::clone(&self.job);
        for given in &job.databases {
            if !may_be_path(given, survey) {
                self.add(given, false);
                continue;
            }
            self.add(CATALOG, false);
            let newest = self.gate.held.as_ref().or(self.gate.released.as_deref());
            match newest.map(|snapshot| snapshot.paths.live.get(given).cloned()) {
                Some(Some(name)) => {
                    self.followed.remove(given);
                    self.add(&name, false);
                }
                // This follower reports that the database is missing.
                Some(None) => self.add(given, false),
                None => {}
            }
        }
    }

    fn coverage(&mut self) -> Option<Coverage> {
        let now = Moment::now();
        if self.clock_set.has_jump_to(now) {
            self.clock_set = now;
        }
        let until = self
            .confirmed()
            .filter(|it| self.job.databases.is_empty() && !it.has_jump_to(now))?;
        Some(Coverage {
            since: self.clock_set.wall,
            until: until.wall,
        })
    }

    /// Collects each database's `Follower` from the worker thread that has finished running it. Returns true if none is still
    /// queued or running.
    fn collect(&mut self) -> bool {
        for (database, followed) in &mut self.followed {
            if let Some(result) = followed.turn.result() {
                let new = |_| Box::new(Follower::new(Arc::clone(&self.job), database, false));
                let follower = followed.follower.insert(result.unwrap_or_else(new));
                followed.confirmed = follower.confirmed();
            }
            if let Some(follower) = &followed.follower {
                followed.is_damaged = follower.is_damaged();
            }
        }
        self.followed.values().all(|followed| followed.turn.is_idle())
    }

    /// Surveys the cluster and gives each database a follower. Returns None if nothing can be backed up at present.
    fn survey(&mut self) -> Option<Origin> {
        let survey = self.job.source.survey();
        let can_list = |survey: &Survey| survey.databases.is_some() || !self.job.databases.is_empty();
        let listed = match &survey {
            Ok(survey) if can_list(survey) => Ok(()),
            Ok(_) => Err(cannot_list()),
            Err(failure) => Err(failure.clone()),
        };
        let has_listed = self.survey_log.note(&self.job.metrics, listed).is_some();
        // In a mixed cluster the known databases are still followed while go-dqlite leads.
        let survey = survey.ok().filter(|_| has_listed || !self.followed.is_empty())?;
        if let Some(checked) = self.check_store(&survey) {
            self.is_store_failing = self.store_log.note(&self.job.metrics, checked).is_none();
        }
        let (verdict, _) = self.verdict.as_ref().filter(|(verdict, _)| verdict.may_write())?;
        let succession = verdict.succession.clone();
        let job = Arc::clone(&self.job);
        self.followed
            .retain(|_, followed| !followed.follower.as_ref().is_some_and(|it| it.is_done(&survey)));
        if job.databases.is_empty() {
            (survey.databases.iter().flat_map(BTreeMap::keys)).for_each(|name| self.add(name, false));
        } else if self.has_searched {
            self.follow_named(&survey);
        }
        if has_listed && self.has_searched {
            self.surveyed = Some(survey.asked);
        }
        Some(Origin::new(survey, succession))
    }

    /// Checks who owns the store, and writes the heartbeat. Returns None if that is not due. After a failure the previous
    /// verdict still holds.
    fn check_store(&mut self, survey: &Survey) -> Option<Result<()>> {
        // A leader of go-dqlite reports no id, although its cluster may have one.
        let known = self.verdict.as_ref().map(|(verdict, _)| verdict.cluster);
        let cluster = survey.cluster.known().or(known).unwrap_or(survey.cluster);
        if known.is_some_and(|known| known != cluster) {
            self.forget_followers();
            self.verdict = None;
        }
        let is_former =
            |it: &mut Survey| (it.cluster, it.term, &it.leader) != (survey.cluster, survey.term, &survey.leader);
        // A recovery needs the new term in the store as early as that term's writes.
        let has_new_leader = self.first_survey.take_if(is_former).is_some();
        self.first_survey.get_or_insert_with(|| survey.clone());
        let is_due = self.verdict.as_ref().is_none_or(|(verdict, checked)| {
            let is_starting = verdict.standing == Standing::Waiting || (verdict.may_write() && !self.has_searched);
            is_starting || has_new_leader || checked.elapsed() >= RENEW_EVERY
        });
        is_due.then(|| {
            let job = Arc::clone(&self.job);
            // A file that cannot be read must not stop this backup. The next check tries again.
            let _ = twins::note(&*job.target.store, &*job.source, survey);
            let verdict = job.claim_store(cluster)?;
            job.log_standing(&verdict);
            let (may_write, writer) = (verdict.may_write(), verdict.succession.cluster);
            // A cluster without an id writes in the name of the owner, which may have changed.
            let has_other_name = |(old, _): &(Verdict, Moment)| old.succession.cluster != writer;
            if !may_write || self.verdict.as_ref().is_some_and(has_other_name) {
                self.forget_followers();
            } else if self.has_searched && lacks_heartbeat(&*job.target.store, writer) {
                log::warn!("{} has lost files; new full copies follow", job.target.store.name());
                self.forget_followers();
            }
            self.verdict = Some((verdict, Moment::now()));
            if may_write {
                let coverage = self.coverage();
                let first = self.first_survey.as_ref().unwrap_or(survey);
                write_heartbeat(&*job.target.store, writer, first, coverage)?;
                self.search_store(survey, writer)?;
            }
            Ok(())
        })
    }

    /// Adds followers for the named databases, or for all in the store: those that are gone record their deletion. It does so
    /// once, and again after a single backup, which may have copied a database that existed only between two surveys.
    fn search_store(&mut self, survey: &Survey, writer: ClusterId) -> Result<()> {
        // A file that cannot be read must not stop this backup. The next check tries again.
        let single_backup = last_single_backup(&*self.job.target.store, writer);
        let single_backup = single_backup.unwrap_or_else(|_| self.single_backup.clone());
        if !self.has_searched || single_backup != self.single_backup {
            let mut names = self.job.databases.clone();
            if names.is_empty() && keeps("deleted_during_restart") {
                names = catalog::databases(&*self.job.target.store)?;
                // This runs in the background, because writing many notes would delay the heartbeat. The next search repeats it
                // after a failure.
                let (job, survey, stored) = (Arc::clone(&self.job), survey.clone(), names.clone());
                self.pools
                    .upkeep
                    .start(move || absences::note(&job.target, &survey, &stored));
            }
            names.retain(|name| self.job.databases.is_empty() || !may_be_path(name, survey));
            let inherits = !self.has_searched && survey.has_tables();
            names.iter().for_each(|name| self.add(name, inherits));
            (self.has_searched, self.single_backup) = (true, single_backup);
        }
        Ok(())
    }

    fn add(&mut self, database: &str, inherits: bool) {
        if !self.followed.contains_key(database) {
            let followed = Followed {
                follower: Some(Box::new(Follower::new(Arc::clone(&self.job), database, inherits))),
                turn: Pending::default(),
                confirmed: None,
                is_damaged: false,
                own_pool: (database == FILES).then(|| Pool::new(1).ok()).flatten(),
            };
            self.followed.insert(database.to_owned(), followed);
        }
    }

    /// Ends all histories, because the cluster has changed or may not write any more, or the store was emptied.
    fn forget_followers(&mut self) {
        let Pools {
            changes,
            first_copies,
            upkeep,
        } = &self.pools;
        [changes, first_copies, upkeep].into_iter().for_each(Pool::clear);
        self.followed.clear();
        self.job.files.set_followed(false);
        (self.gate, self.cycles) = Default::default();
        (self.has_searched, self.surveyed) = (false, None);
    }

    /// Stores the last changes. The metrics reach the moment of this call only if that succeeds for all databases. `idle`
    /// is called while the pools work.
    pub fn finish(mut self, idle: &dyn Fn(&Pools)) {
        let stopped = Moment::now();
        self.pools.upkeep.clear();
        self.gate.held = None;
        self.job.files.set_followed(false);
        let mut first = None;
        let mut cycles = 0..LAST_CYCLES;
        let mut rounds = 0..LAST_ROUNDS;
        while !rounds.is_empty() {
            self.collect();
            let Some(mut origin) = self.survey() else {
                break;
            };
            self.cycles.hurry();
            if cycles.next().is_some() && self.work_in_cycles(&origin) {
                while self.advance_cycle() || !self.collect() {
                    idle(&self.pools);
                }
            } else {
                rounds.next();
                self.read_separately_once_more(&mut origin, idle);
            }
            let first = first.get_or_insert(origin);
            if self.confirmed().is_some_and(|at| !at.is_before(first.survey.asked)) {
                self.job.metrics.confirm_index(first.survey.index);
                break;
            }
        }
        let is_missing = |followed: &Followed| followed.confirmed.is_none_or(|moment| moment.is_before(stopped));
        let mut is_complete = self.surveyed.is_some_and(|surveyed| !surveyed.is_before(stopped));
        for (database, _) in self.followed.iter().filter(|(_, followed)| is_missing(followed)) {
            log::warn!("the last changes of {database} may be missing in the backup");
            is_complete = false;
        }
        if is_complete {
            self.job.metrics.confirm(stopped);
        }
        // An heir may have been restored since the cluster was lost, and new marks would outdate the heir's record of descent.
        if first.is_some() || self.surveyed.is_some_and(|surveyed| surveyed.elapsed() < EXPIRY) {
            self.end_histories(idle);
        }
        if let Some(Origin { survey, succession, .. }) = &first {
            let is_alone = || self.job.source.members().is_ok_and(|members| members.len() == 1);
            let is_final = is_complete && self.job.expects_successor && is_alone();
            note_stop(&*self.job.target.store, succession.cluster, survey, is_final);
        }
    }

    fn read_separately_once_more(&mut self, origin: &mut Origin, idle: &dyn Fn(&Pools)) {
        let others = self
            .followed
            .keys()
            .filter(|name| *name != CATALOG && *name != FILES)
            .cloned()
            .collect();
        self.read_once_more(others, origin, idle);
        // Only a later survey can tell whether the files have changed before those reads.
        if self.followed.contains_key(FILES)
            && let Some(later) = self.survey()
        {
            self.read_once_more(vec![FILES.to_owned()], &later, idle);
        }
        if self.pass_gate(origin) {
            self.read_once_more(vec![CATALOG.to_owned()], origin, idle);
        }
    }

    fn read_once_more(&mut self, mut waiting: Vec<String>, origin: &Origin, idle: &dyn Fn(&Pools)) {
        // A follower that is lent may have read too early, so it gets its last turn when it is back.
        while !(self.collect() && waiting.is_empty()) {
            waiting.retain(|database| !self.start_last_read(database, origin));
            idle(&self.pools);
        }
    }

    /// Reads the database once more unless the survey confirms it. Returns false if its follower is still lent.
    fn start_last_read(&mut self, database: &str, origin: &Origin) -> bool {
        let Some(followed) = self.followed.get_mut(database) else {
            return true;
        };
        let Some(follower) = &mut followed.follower else {
            return false;
        };
        let reads = !follower.confirm(&origin.survey);
        followed.confirmed = follower.confirmed();
        followed.start(Turn { reads, marks: reads }, origin, &self.pools);
        true
    }

    fn end_histories(&mut self, idle: &dyn Fn(&Pools)) {
        let began = Moment::now();
        for followed in self.followed.values_mut() {
            if let Some(mut follower) = followed.follower.take() {
                followed.turn = self.pools.changes.start(move || {
                    follower.end();
                    Ok(follower)
                });
            }
        }
        while !self.collect() && began.elapsed() < LAST_MARKS {
            idle(&self.pools);
        }
    }
}
