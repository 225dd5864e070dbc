//! `dqlitepy status --check --backup STORE`: reports whether a restore would bring the newest data.

use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_backup::archive::digest;
use dqlitepy_backup::cluster::databases::Listed;
use dqlitepy_backup::cluster::source::{Remote, Source, Survey};
use dqlitepy_backup::continuous::settings;
use dqlitepy_backup::ownership::owners::Owners;
use dqlitepy_backup::ownership::twins;
use dqlitepy_backup::restore::freshness::{Staleness, judge};
use dqlitepy_backup::store::{self, Store};
use dqlitepy_backup::writing::setback;
use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::warn;
use dqlitepy_cluster::Finding;
use dqlitepy_connect::{self as connect, Cluster};

/// How long a continuous backup gets to store the writes that precede the check. Another process needs 15 s to take a backup
/// over.
const CATCH_UP_SECONDS: u32 = 30;
/// A listing can look incomplete for a moment, while a backup adds or deletes files.
const SETTLE: Duration = Duration::from_secs(3);
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);

/// Returns the store's faults and warnings, and shows the faults' remedies. It fails only for a wrong argument or an interrupt.
pub(crate) fn check_store(cluster: &Cluster, store: &str) -> Result<Vec<Finding>> {
    let store = store::open(store, false)?;
    let source = Remote::new(connect::connection(&cluster.addresses, &cluster.connect, 10)?.into());
    let patience = connect::milliseconds(cluster.connect.timeout_ms(CATCH_UP_SECONDS));
    let (mut warnings, mut faults) = (Vec::new(), Vec::new());
    let judged = source.survey().and_then(|survey| {
        let remedy = "restart the backups with the same --keep and --recipient. If one has lacked its --recipient, remove the \
                      histories that `dqlitepy backup --list --json` shows as not encrypted";
        faults.extend(settings::difference(&*store, survey.cluster)?.map(|text| (text, remedy)));
        if twins::has_written(&*store, &source, &survey)? {
            return Ok(Some(Staleness::Twins));
        }
        let owners = Owners::load(&*store)?;
        // The backup continues meanwhile, so only a survey after the listing can show that the log is shorter.
        let latest = setback::latest(&*store, &owners, survey.cluster)?;
        if let Some(length) = source.survey()?.index
            && let Some(lost) = latest.into_iter().find(|it| it.is_ahead_of(length))
        {
            return Ok(Some(Staleness::SetBack(lost.database)));
        }
        let ahead = owners.ahead_of_recovery(&*store, &source, survey.cluster, digest::of_store)?;
        let judged = await_backup(&*store, &source, survey, patience, &mut warnings);
        warnings.extend(ahead.map(|former| {
            format!(
                "{0} has writes that the recovery of this cluster has dropped. What to do: `dqlitepy restore CLUSTER {0} \
                 --from-cluster {former}` brings them back, and discards the writes since the recovery",
                store.name()
            )
        }));
        judged
    });
    faults.extend(explain(judged)?);
    warnings.extend(store::location_warning(&*store));
    let mut findings = Vec::from_iter(faults.into_iter().map(|(problem, remedy)| Finding {
        is_fault: true,
        text: format!("the store {} {problem}", store.name()),
        remedy: remedy.to_owned(),
    }));
    if !cluster.json {
        findings.iter().for_each(|finding| warn(&format!("Fault: {finding}")));
    }
    // A plan's warnings contain their advice.
    findings.extend(warnings.into_iter().map(|text| Finding {
        is_fault: false,
        text,
        remedy: String::new(),
    }));
    Ok(findings)
}

/// Judges the store until it has the surveyed state, or waiting cannot help any more.
fn await_backup(
    store: &dyn Store,
    source: &Remote,
    mut survey: Survey,
    patience: Duration,
    warnings: &mut Vec<String>,
) -> Result<Option<Staleness>> {
    let began = Instant::now();
    loop {
        let waited = began.elapsed();
        let staleness = judge(store, &survey, warnings)?;
        let limit = match staleness {
            Some(Staleness::Behind(_)) => patience,
            Some(Staleness::Incomplete(_) | Staleness::Unrestorable(_)) => patience.min(SETTLE),
            _ => Duration::ZERO,
        };
        if waited >= limit {
            return Ok(staleness);
        }
        thread::sleep(
            (waited / 4)
                .max(SHORTEST_PAUSE)
                .min(limit.saturating_sub(began.elapsed())),
        );
        // A database that is deleted meanwhile never arrives.
        if let (Some(wanted), Some(present)) = (&mut survey.databases, source.survey()?.databases) {
            wanted.retain(|name, _| present.get(name).is_some_and(Listed::has_tables));
        }
    }
}

/// Returns the problem and its remedy.
fn explain(judged: Result<Option<Staleness>>) -> Result<Option<(String, &'static str)>> {
    Ok(Some(match judged {
        Ok(None) => return Ok(None),
        Ok(Some(Staleness::Unrestorable(text))) => (
            text,
            "while the cluster has the data, restart its backup, which stores new full copies",
        ),
        Ok(Some(Staleness::Foreign(text))) => (
            text,
            "see `dqlitepy backup --list`. Then restore this cluster from the store, give it another store, or run \
             `dqlitepy backup CLUSTER STORE --take-over`",
        ),
        Ok(Some(Staleness::Twins)) => (twins::PROBLEM.to_owned(), twins::REMEDY),
        Ok(Some(Staleness::Unclaimed(text))) => (
            text,
            "if that cluster is gone for good, start `dqlitepy backup --follow`, and give it 15 s to take the store over",
        ),
        Ok(Some(Staleness::SetBack(database))) => (
            format!("has writes to {database} that the cluster has lost, as after a volume was set back"),
            "keep the users away, and run `dqlitepy restore CLUSTER STORE`. To continue without those writes, run \
             `dqlitepy backup CLUSTER STORE --take-over`",
        ),
        Ok(Some(Staleness::Silent(text))) => (text, "start `dqlitepy backup --follow`, or read its log"),
        Ok(Some(Staleness::Behind(text) | Staleness::Incomplete(text))) => (
            text,
            "wait if a large copy is under way; otherwise read the backup's log",
        ),
        Err(failure) if failure.is_interrupt() => return Err(failure),
        Err(failure) => (
            format!("cannot be checked: {failure}"),
            "check the store's name, and make the store and the leader reachable from this host",
        ),
    }))
}
