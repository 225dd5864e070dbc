//! Chooses the state of each database that a restore brings back, and explains the choice.

use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use serde_json::{Value, json};

use super::one_index::Anchor;
use super::readable;
use crate::archive::catalog::{Catalog, Found, PRECISION, databases, history_ids};
use crate::archive::digest;
use crate::archive::history::{History, State};
use crate::archive::losses::require_last_writers;
use crate::archive::rebuild::Chain;
use crate::archive::scope::Scope;
use crate::clock::{Time, describe};
use crate::format::codec::Identities;
use crate::format::names::{ClusterId, HistoryId, Step};
use crate::format::paths::Paths;
use crate::moment::Moment;
use crate::ownership::descent::Descent;
use crate::ownership::heartbeat::{RENEW_EVERY, last_heartbeat};
use crate::ownership::owners::Owners;
use crate::ownership::roster;
use crate::progress::Progress;
use crate::store::Store;
use crate::temporary::TemporaryFile;
use crate::variation::keeps;

/// A running backup confirms an idle database in the store at least every 10 s, and needs a moment for that.
const IDLE_LAG: Duration = Duration::from_secs(13);

/// The state that is restored of one database.
#[derive(Clone)]
pub struct Choice {
    pub database: String,
    /// The name that it gets in a cluster. It differs if the state stands in for a database that the store lacks.
    pub target: String,
    /// Its path in the folder of `dqlitepy run`.
    pub path: Option<String>,
    pub(super) history: HistoryId,
    pub(super) steps: Vec<Step>,
    pub(crate) state: State,
    /// Some if the backup did not see the database at the wanted time. The inner value is when it saw it next, if ever.
    gap: Option<Option<Time>>,
    /// The backup's times contradict the order of its states, so they do not tell what this state contains.
    pub(super) has_wrong_clock: bool,
    /// This is the newest state of a backup that runs and keeps up.
    is_followed: bool,
    /// Whether this state of the folder's catalog completes a cycle. None if no backup in the store has made cycles.
    pub(super) completes_cycle: Option<bool>,
    /// The history breaks off here, so the database may have had this state long after its last confirmation.
    pub(super) is_open_ended: bool,
}

/// What a restore will bring back.
pub struct Plan {
    pub choices: Vec<Choice>,
    /// Why other databases of the store are left out.
    pub omitted: Vec<Omission>,
    /// The cluster whose backups are read.
    pub cluster: ClusterId,
    /// The cluster whose data the plan brings: `cluster`, or its predecessor if it began empty and adds nothing.
    pub source: ClusterId,
    /// None for a restore of the newest states.
    pub(super) time: Option<Time>,
    /// The digest of the newest states that the plan has seen; None for a restore to a time.
    digest: Option<String>,
    /// Lists the other clusters of the store whose data the source may lack.
    pub warning: Option<String>,
    /// Further warnings: about writes that the cluster had lost, and paths whose database the store lacks.
    pub losses: Vec<String>,
    /// The folder of `dqlitepy run` at the restored time, if it was read.
    pub paths: Option<Paths>,
    pub(super) deletions: Vec<Deletion>,
    /// All states are those of one index of the log.
    pub is_one_moment: bool,
    /// Up to this time the backup has certainly stored the changes of all databases. None if it has made no cycles.
    pub(super) complete_until: Option<Time>,
}

/// A database that is left out, with a sentence that names it and says why.
pub struct Omission {
    pub database: String,
    pub reason: String,
}

/// A database that is left out because it was deleted.
pub(super) struct Deletion {
    pub(super) database: String,
    pub(super) cluster: ClusterId,
    pub(crate) state: State,
    /// The time of its last content.
    pub(super) before: Option<Time>,
}

impl Plan {
    pub fn omission_reasons(&self) -> Vec<&str> {
        self.omitted.iter().map(|it| it.reason.as_str()).collect()
    }

    /// Deletes the records that `cluster` has another source's data. Call it before the first database is replaced, because
    /// a restore of some databases, or an interrupted one, writes no record.
    pub fn forget_other_sources(&self, store: &dyn Store, cluster: ClusterId) -> Result<()> {
        Owners::load(store)?.forget_replaced_restores(store, cluster, self.source)
    }

    /// Records in the store that `cluster` has got all of its databases by this plan. Only a backup to the same store
    /// needs the record, so a failure, as with read-only keys, is returned as a warning.
    pub fn record_descent(&self, store: &dyn Store, cluster: ClusterId) -> Option<String> {
        let has_source = self.source.known().is_some() || !self.choices.is_empty();
        let descent = Descent {
            cluster: cluster
                .known()
                .filter(|cluster| has_source && *cluster != self.source)?,
            source: self.source,
            is_rewound: self.digest.is_none(),
        };
        let digest = Owners::load(store).and_then(|owners| {
            // A restore into an owner gets an empty digest, which lets retention delete nothing. Otherwise the owner's histories
            // from before the restore would replace the source's, and the owner may be lost before its next backup.
            if owners.all().contains(&descent.cluster) && keeps("restore_into_owner") {
                return Ok(String::new());
            }
            match &self.digest {
                Some(digest) => Ok(digest.clone()),
                None => digest::of_store(store, &owners.lineage(self.source)).map(|it| it.hash),
            }
        });
        let failure = digest.and_then(|digest| descent.record(store, &digest)).err()?;
        Some(format!(
            "the data is restored, but the store has no record of this restore. If this cluster is to back up to {}, create \
             the empty file {} there, or its backup may be refused. The cause: {failure}",
            store.name(),
            descent.path()
        ))
    }

    /// Plans to restore the named databases, or all, to `time` or to their newest state. `cluster` chooses between
    /// clusters that have written to the same store. A store without backups gives an empty plan.
    pub fn new(
        store: &dyn Store,
        keys: &Identities,
        named: &[String],
        time: Option<Time>,
        cluster: Option<ClusterId>,
    ) -> Result<Self> {
        let mut wanted = databases(store)?;
        wanted.retain(|name| named.is_empty() || named.contains(name));
        Self::of(store, keys, &wanted, named, time, cluster)?.with_warning(store)
    }

    /// Sets `warning`. Building the warning can take many listings, so the partial plans within a restore do without it.
    pub(super) fn with_warning(mut self, store: &dyn Store) -> Result<Self> {
        let owners = Owners::load(store)?;
        let mut left = owners.without_heir(self.cluster);
        left.retain(|cluster| *cluster != self.source);
        self.warning = roster::not_carried_over(store, &owners, self.source, &left, digest::of_store);
        Ok(self)
    }

    /// Plans to restore what the store has of `wanted`, and fails if it lacks one of `named`.
    pub(super) fn of(
        store: &dyn Store,
        keys: &Identities,
        wanted: &[String],
        named: &[String],
        time: Option<Time>,
        cluster: Option<ClusterId>,
    ) -> Result<Self> {
        Self::anchored(store, keys, wanted, named, time, cluster, None)
    }

    /// Like `of`, but prefers the states at the index of `anchor`.
    pub(super) fn anchored(
        store: &dyn Store,
        keys: &Identities,
        wanted: &[String],
        named: &[String],
        time: Option<Time>,
        cluster: Option<ClusterId>,
        anchor: Option<Anchor<'_>>,
    ) -> Result<Self> {
        let owners = Owners::load(store)?;
        let succession = roster::choose(store, &owners, cluster)?;
        let mut plan = Self {
            choices: Vec::new(),
            omitted: Vec::new(),
            losses: Vec::new(),
            paths: None,
            deletions: Vec::new(),
            is_one_moment: false,
            complete_until: None,
            cluster: succession.cluster,
            source: succession.cluster,
            time,
            digest: None,
            warning: None,
        };
        let is_recent = |heartbeat| Moment::now().wall.since(heartbeat) <= RENEW_EVERY + PRECISION;
        let is_running = time.is_none() && last_heartbeat(store, plan.cluster).is_some_and(is_recent);
        let mut catalogs = Catalog::load_each(store, wanted, &succession, time.map_or(Scope::Newest, Scope::At))?;
        for catalog in catalogs
            .iter_mut()
            .filter(|it| anchor.is_some_and(|anchor| anchor.needs_more(it)))
        {
            *catalog = Catalog::load(store, &catalog.database, &succession, Scope::All)?;
        }
        require_last_writers(store, &owners, &succession, wanted, &catalogs, time)?;
        Catalog::require(store, named, &catalogs)?;
        plan.digest = time.is_none().then(|| digest::of_catalogs(&catalogs));
        let catalogs = readable::narrow(store, keys, &succession, time, catalogs)?;
        let mut states: Vec<_> = catalogs.iter().map(|it| (it, it.choose(time))).collect();
        if let Some((is_aligned, warning)) = anchor.map(|anchor| anchor.align(&succession, &mut states)) {
            plan.is_one_moment = is_aligned;
            plan.losses.extend(warning);
        }
        if let Some(cluster) = cluster.filter(|_| keeps("unrelated_state")) {
            refuse_unrelated(store, &owners, cluster, &states)?;
        }
        let writers: Vec<ClusterId> = states
            .iter()
            .filter_map(|(_, found)| found.map(|it| it.history.id.cluster))
            .collect();
        while let Some(previous) = owners.unrelated_predecessor(plan.source) {
            if writers.contains(&plan.source) || !keeps("empty_owner") {
                break;
            }
            plan.source = previous;
        }
        for (catalog, found) in states {
            if time.is_none() {
                plan.losses.extend(catalog.setbacks(store)?);
            }
            let database = &catalog.database;
            let reason = match found {
                Some(found) if !found.is_intact() => return Err(damaged(catalog, found)),
                Some(found) if found.state().is_deletion() => {
                    let before = time_before(catalog, found);
                    plan.deletions.push(Deletion {
                        database: database.clone(),
                        cluster: found.history.id.cluster,
                        state: *found.state(),
                        before,
                    });
                    let advice = before.map(|time| format!("; --time {time} restores its last state"));
                    format!(
                        "{database} was deleted by {}{}",
                        found.state().time,
                        advice.unwrap_or_default()
                    )
                }
                Some(found) => {
                    plan.choices.push(Choice::new(catalog, found, time, is_running));
                    continue;
                }
                None => match catalog.periods().first() {
                    Some(period) => format!("the earliest backup of {database} is of {}", period.from),
                    None => format!("{database} has no backup of that time"),
                },
            };
            if named.contains(database) {
                return Err(Failure::new(format!("nothing was restored: {reason}")));
            }
            plan.omitted.push(Omission {
                database: database.clone(),
                reason,
            });
        }
        Ok(plan)
    }
}

/// Fails if an unrelated predecessor's state would stand in for a state of the chosen cluster that retention may have deleted.
/// Retention deletes a history only if the same database has a later history.
fn refuse_unrelated(
    store: &dyn Store,
    owners: &Owners,
    chosen: ClusterId,
    states: &[(&Catalog, Option<Found<'_>>)],
) -> Result<()> {
    let Some(past) = owners.unrelated_past(chosen) else {
        return Ok(());
    };
    for (Catalog { database, .. }, found) in states {
        if found.is_some_and(|found| past.contains(found.history.id.cluster))
            && history_ids(store, database)?
                .iter()
                .any(|id| !past.contains(id.cluster))
        {
            return Err(Failure::new(format!(
                "{} has no such backup of {database} from the cluster {chosen}; --keep may have deleted it. What to do: see \
                 `dqlitepy backup --list`. The earlier backup is of the unrelated cluster {}, which --from-cluster can name",
                store.name(),
                past.cluster
            )));
        }
    }
    Ok(())
}

/// Returns the time of the last state with content that can be restored and precedes `found`.
fn time_before(catalog: &Catalog, found: Found<'_>) -> Option<Time> {
    let states = catalog.histories.iter().flat_map(History::restorable);
    let times = states.filter(|state| !state.is_deletion()).map(|state| state.time);
    times.filter(|time| *time < found.state().time).max()
}

fn damaged(catalog: &Catalog, found: Found<'_>) -> Failure {
    let earlier = time_before(catalog, found);
    let advice = earlier.map(|time| format!(". What to do: --time {time} restores the last state before the damage"));
    Failure::new(format!(
        "{} cannot be restored: {}{}",
        catalog.database,
        found.history.damage.as_deref().unwrap_or_default(),
        advice.unwrap_or_default()
    ))
}

impl Choice {
    /// `time` is None for the newest state. `is_running` if that is wanted and a continuous backup is alive.
    fn new(catalog: &Catalog, found: Found<'_>, time: Option<Time>, is_running: bool) -> Self {
        let (state, now) = (*found.state(), Moment::now().wall);
        let next = || {
            let periods = catalog.periods();
            (periods.iter().map(|period| period.from)).find(|from| time.is_some_and(|time| *from > time))
        };
        Self {
            database: catalog.database.clone(),
            target: catalog.database.clone(),
            path: None,
            history: found.history.id,
            steps: found.history.steps(found.number),
            state,
            gap: (time.unwrap_or(now).since(state.confirmed) > PRECISION).then(next),
            is_followed: is_running && now.since(state.confirmed) <= IDLE_LAG,
            completes_cycle: (!catalog.notes.cycles.is_empty())
                .then(|| catalog.notes.cycles.contains(&found.history.id)),
            is_open_ended: found.number + 1 == found.history.states.len()
                && !catalog.notes.ends.contains_key(&found.history.id),
            has_wrong_clock: state.time.since(now) > PRECISION
                || catalog.is_out_of_order(&state)
                || time.is_some_and(|time| catalog.has_disorder_at(time)),
        }
    }

    fn bytes(&self) -> u64 {
        self.steps.last().map_or(0, Step::database_bytes)
    }

    fn chain<'a>(&'a self, store: &'a dyn Store) -> Chain<'a> {
        Chain {
            store,
            database: &self.database,
            history: self.history,
            steps: &self.steps,
        }
    }

    pub fn is_encrypted(&self) -> bool {
        self.steps.iter().any(|step| step.is_encrypted)
    }

    /// Writes the state to an empty file and checks it.
    pub fn fetch(
        &self,
        store: &dyn Store,
        keys: &Identities,
        file: &TemporaryFile,
        progress: Progress<'_>,
    ) -> Result<()> {
        self.chain(store).rebuild(keys, Some(file.file()), progress)
    }

    /// The path, or else the name.
    pub fn label(&self) -> &str {
        self.path.as_ref().unwrap_or(&self.database)
    }

    pub fn describe(&self) -> String {
        format!(
            "{} as of {} ({} ago, {})",
            self.label(),
            self.state.time,
            describe(Time::now().since(self.state.time)),
            indicatif::BinaryBytes(self.bytes())
        )
    }

    /// Tells the user if the state may not be the one of the wanted time.
    pub fn warning(&self) -> Option<String> {
        let (database, confirmed) = (self.label(), self.state.confirmed);
        // A state is confirmed before it is read. The difference matters only after a slow read.
        let is_slow = self.state.time.since(confirmed) > PRECISION;
        let end = if is_slow { confirmed } else { self.state.end() };
        let gap = self.gap.filter(|_| !self.is_followed).map(|next| match next {
            Some(next) => format!(
                "the backup of {database} has a gap from {confirmed} to {next}; writes in the gap are not restored"
            ),
            None => format!("the backup of {database} ends at {end}; later writes, if any, are not restored"),
        });
        let clock = self.has_wrong_clock.then(|| {
            format!(
                "a clock was wrong during the backup of {database}, so its times are unreliable; without a time, a \
                 restore still brings the newest state"
            )
        });
        [gap, clock]
            .into_iter()
            .flatten()
            .reduce(|gap, clock| format!("{gap}; {clock}"))
    }

    pub fn json(&self) -> Value {
        let gap = self
            .gap
            .map(|next| json!({"from": self.state.confirmed.to_string(), "to": next.map(|time| time.to_string())}));
        json!({
            "name": self.database,
            "path": self.path,
            "time": self.state.time.to_string(),
            "confirmed": self.state.confirmed.to_string(),
            "bytes": self.bytes(),
            "history": self.history.name(),
            "files": self.steps.len(),
            "gap": gap,
            "wrong_clock": self.has_wrong_clock,
            "cluster_id": self.history.cluster.known().map(|cluster| cluster.to_string()),
        })
    }
}
