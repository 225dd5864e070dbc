//! A single backup: one full copy of each database, and a record of each database that was deleted since the last one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::warn;

use super::absences;
use super::files_first::FILES;
use super::job::Job;
use super::snapshot::Snapshot;
use super::writer::{Begun, Origin, Writer};
use super::{retention, setback};
use crate::archive::catalog::{self, Catalog};
use crate::archive::digest;
use crate::archive::scope::Scope;
use crate::cluster::databases::cannot_list;
use crate::cluster::source::Survey;
use crate::format::names::Step;
use crate::format::paths::CATALOG;
use crate::ownership::claim::Standing;
use crate::ownership::heartbeat::note_single_backup;
use crate::ownership::owners::{Event, Owners};
use crate::ownership::{roster, twins};
use crate::progress::{NewProgress, Progress};
use crate::store::{PARALLEL, in_parallel};
use crate::variation::keeps;

/// Databases up to this size are copied several at a time, because waiting for the store takes most of their time.
const SMALL_BYTES: u64 = 16 << 20;

/// What the backup has done for one database.
#[derive(Default)]
pub struct Copied {
    /// None if the database is empty, or the copy has failed.
    pub step: Option<Step>,
    pub was_deleted: bool,
    /// A failure of retention comes together with a step.
    pub failure: Option<Failure>,
}

/// Makes the cluster the store's only owner, whoever owns it now.
pub fn take_over(job: &Job) -> Result<()> {
    // A lone node that was refused its store opens no database until it has the store.
    let survey = job.source.glance()?;
    let cluster = survey.cluster.known().ok_or_else(|| {
        Failure::new(
            "--take-over needs a cluster with an id, and the leader reports none. What to do: replace the members that run go-dqlite",
        )
    })?;
    let store = &*job.target.store;
    let mut owners = Owners::load(store)?;
    let is_new = !owners.all().contains(&cluster);
    owners.forget_outdated_restores(store, cluster, digest::of_store)?;
    owners.record_recovery(store, &*job.source, cluster, digest::of_store)?;
    twins::forget(store, &*job.source, &survey)?;
    owners.record(store, cluster, Event::Forced)?;
    setback::settle(store, &owners, cluster)?;
    let left = owners.without_heir(cluster);
    if is_new && let Some(warning) = roster::not_carried_over(store, &owners, cluster, &left, digest::of_store) {
        warn(&format!("Warning: {warning}."));
    }
    Ok(())
}

/// Fails if a take-over would put a plain copy into an encrypted store. An operator runs it by hand, without the service's settings.
pub fn check_encryption(job: &Job) -> Result<()> {
    let store = &*job.target.store;
    if !job.target.recipients.texts.is_empty() {
        return Ok(());
    }
    let owners = Owners::load(store)?;
    let catalogs = Catalog::load_each(
        store,
        &catalog::databases(store)?,
        &owners.lineage(owners.current()),
        Scope::Newest,
    )?;
    match catalogs
        .iter()
        .filter_map(Catalog::newest)
        .any(|it| it.state().step.is_some_and(|step| step.is_encrypted))
    {
        true => Err(Failure::new(format!(
            "--take-over also stores a full copy, and the newest backups in {} are encrypted. What to do: add --recipient with \
             the key of your backups. For backups without encryption, use a new store",
            store.name()
        ))),
        false => Ok(()),
    }
}

/// Surveys the cluster, and claims the store. That takes 15 s if another cluster has followed into the store before.
fn claim(job: &Job) -> Result<Origin> {
    let (store, mut has_waited) = (&*job.target.store, false);
    loop {
        let survey = job.source.survey()?;
        if survey.databases.is_none() && job.databases.is_empty() {
            return Err(cannot_list());
        }
        // A new cluster that was named by mistake must not get the store.
        if survey.databases.as_ref().is_some_and(BTreeMap::is_empty) && Owners::load(store)?.current() != survey.cluster
        {
            return Err(no_databases());
        }
        twins::note(store, &*job.source, &survey)?;
        let verdict = job.claim_store(survey.cluster)?;
        let message = verdict.message(store).unwrap_or_default();
        match verdict.standing {
            Standing::Refused => return Err(Failure::new(message)),
            Standing::Shared => warn(&format!("Warning: {message}.")),
            Standing::Waiting if !std::mem::replace(&mut has_waited, true) => warn(&format!("Waiting: {message}.")),
            Standing::Waiting | Standing::Owner => {}
        }
        if let Some(warning) = &verdict.warning {
            warn(&format!("Warning: {warning}."));
        }
        if verdict.may_write() {
            return Ok(Origin::new(survey, verdict.succession));
        }
        thread::sleep(Duration::from_secs(1));
    }
}

fn no_databases() -> Failure {
    Failure::new("nothing was stored: the cluster has no databases")
}

/// Returns the named databases, or else those of the cluster and those of the store, which may have been deleted. Also notes the
/// databases that both lack.
pub fn names(job: &Job, origin: &Origin) -> Result<Vec<String>> {
    if !job.databases.is_empty() {
        return Ok(job.databases.clone());
    }
    let mut names = BTreeSet::new();
    if keeps("deleted_between_backups") {
        let stored = catalog::databases(&*job.target.store)?;
        // A failure must not prevent the copies. The next backup tries again.
        let _ = absences::note(&job.target, &origin.survey, &stored);
        names.extend(stored);
    }
    names.extend(origin.survey.databases.iter().flat_map(BTreeMap::keys).cloned());
    Ok(names.into_iter().collect())
}

/// Stores a full copy of one database or its deletion, and applies retention.
pub fn copy(job: &Job, origin: &Origin, database: &str, progress: Progress<'_>) -> Copied {
    let mut copied = Copied::default();
    let begun = Writer::begin(job, origin, database, origin.survey.has_tables(), progress);
    let done = begun.and_then(|begun| match begun {
        Begun::Copy(writer) => {
            let step = *writer.last();
            writer.end(&job.target)?;
            copied.step = Some(step);
            retention::apply(&job.target, origin.succession.cluster, database).map(drop)
        }
        Begun::Nothing { was_deleted, .. } => {
            copied.was_deleted = was_deleted;
            match job.databases.is_empty() {
                true => Ok(()),
                false => Err(Failure::new("the cluster has no such database")),
            }
        }
    });
    copied.failure = done.err();
    copied
}

/// Makes the leader hold the databases of `run`, and reads the catalog, which is stored last. Returns the error of a
/// failed hold, which must not prevent the copies.
fn fix_moment(job: &Job, origin: &mut Origin) -> Result<Option<Failure>> {
    if origin.survey.find(CATALOG).is_none() {
        return Ok(None);
    }
    let cluster = origin.survey.cluster;
    let (hold, failure) = match job.source.hold(cluster) {
        Ok(hold) => (Some(Arc::new(hold)), None),
        Err(failure) => (None, Some(failure)),
    };
    // A catalog that cannot be read must not prevent the other copies either. Its own copy reports the error.
    if job.databases.is_empty() || job.databases.iter().any(|name| name == CATALOG) {
        origin.catalog = Snapshot::take(job, &origin.survey, hold.as_deref(), None)
            .ok()
            .map(Arc::new);
    }
    // This survey has every database that the catalog names.
    let before = std::mem::replace(
        &mut origin.survey,
        Survey {
            cluster,
            ..job.source.survey()?
        },
    );
    hold.iter().for_each(|hold| origin.move_to(hold, &before));
    Ok(failure)
}

/// Backs up all databases, and passes the result for each to `report`. One failure does not stop the others.
pub fn run(job: &Job, progress: NewProgress<'_>, report: &mut dyn FnMut(&str, Copied)) -> Result<()> {
    let mut origin = claim(job)?;
    let asked = origin.survey.asked;
    let failed_hold = fix_moment(job, &mut origin)?;
    let mut names = names(job, &origin)?;
    // The files follow the databases that refer to them.
    names.sort_by_key(|name| (name == CATALOG, name == FILES));
    let survey = &origin.survey;
    if survey.find(FILES).is_some_and(|it| it.has_tables()) && !names.iter().any(|name| name == FILES) {
        warn(&format!(
            "Note: this backup lacks the files of `run --files`; --database {FILES} adds them."
        ));
    }
    let is_small = |name: &String| survey.lacks(name) || survey.find(name).is_some_and(|it| it.bytes <= SMALL_BYTES);
    note_single_backup(&*job.target.store, origin.succession.cluster, survey);
    let (mut has_stored, mut has_failed) = (false, false);
    let runs = names.chunk_by(|one, next| is_small(one) && is_small(next) && next != CATALOG && next != FILES);
    for batch in runs.flat_map(|run| run.chunks(8 * PARALLEL)) {
        // There is no complete moment any more, and the leader may have lost the hold.
        origin.hold.take_if(|_| has_failed);
        let results = if let [name] = batch {
            vec![copy(job, &origin, name, &mut progress(name))]
        } else {
            in_parallel(batch, |name| Ok(copy(job, &origin, name, &mut |_, _| true)))?
        };
        for (name, copied) in batch.iter().zip(results) {
            has_stored |= copied.step.is_some() || copied.was_deleted;
            has_failed |= copied.failure.is_some();
            report(name, copied);
        }
    }
    if let Some(mut failure) = failed_hold {
        failure.message = format!(
            "the databases were copied at different moments, because the leader could not hold them: {failure}. What to do: \
             repeat the backup"
        );
        // Only a backup of all databases promises one moment.
        if job.databases.is_empty() {
            has_failed = true;
            report(
                CATALOG,
                Copied {
                    failure: Some(failure),
                    ..Copied::default()
                },
            );
        } else {
            warn(&format!("Warning: {failure}."));
        }
    }
    // A continuous backup now looks for copies of databases that it has never seen.
    note_single_backup(&*job.target.store, origin.succession.cluster, survey);
    if !has_stored && !has_failed {
        return Err(no_databases());
    }
    if !has_failed {
        job.metrics.confirm(asked);
    }
    Ok(())
}
