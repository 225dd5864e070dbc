//! Asks the members for the part of the status page that is about the whole cluster.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use dqlitepy::Session;
use dqlitepy_cluster::leases::Leases;
use dqlitepy_cluster::{BackupState, Survey, Verdict, leader_of, member_fault};
use dqlitepy_connect::{self as connect, Paths};
use dqlitepy_folder::CATALOG;
use dqlitepy_folder::fence::LEASES;
use serde::Serialize;

use super::figures::Figures;
use super::vantage::{PATIENCE_MS, Vantage};

/// Counting the files reads a row for each, so the result is kept this long.
const FILES_MS: u64 = 10_000;
/// After a longer pause between two surveys, a member may have been back in between.
const WATCHED_MS: u64 = 60_000;

#[derive(Clone, Serialize)]
pub(super) struct Cluster {
    #[serde(flatten)]
    pub(super) survey: Survey,
    #[serde(flatten)]
    verdict: Verdict,
    /// The short name of each faulty member's fault, by its address.
    member_faults: BTreeMap<String, &'static str>,
    /// Since when each unreachable member has been so at least, in milliseconds since 1970.
    unreachable_since: BTreeMap<String, u64>,
    files: Option<Files>,
    #[serde(skip)]
    asked_at: u64,
    /// False without a leader, and without a member's certificate.
    knows_sessions: bool,
    /// The state of the newest backup among the members with `--backup`.
    backup: Option<BackupState>,
    pub(super) oldest_write_lock: Option<Oldest>,
    pub(super) oldest_transaction: Option<Oldest>,
    #[serde(skip)]
    pub(super) paths: Paths,
    /// The version of the catalog that `paths` was read from.
    #[serde(skip)]
    catalog_version: Option<u64>,
}

/// The ordinary files of `run --files`.
#[derive(Clone, Copy, Serialize)]
struct Files {
    count: u64,
    bytes: u64,
    /// The version of their database, and when it was read.
    #[serde(skip)]
    read: (Option<u64>, u64),
}

/// The session with the oldest lock or transaction. Its SQL stays off the page.
#[derive(Clone, Serialize)]
pub(super) struct Oldest {
    pub(super) seconds: f64,
    pub(super) session: u64,
    pub(super) database: String,
}

/// Asks all members for their state, as `dqlitepy status` does. Returns None while the directory names no member.
pub(super) fn ask(vantage: &Vantage, last: Option<&Cluster>) -> Option<Cluster> {
    let addresses = vantage.addresses(last.is_some_and(|last| last.verdict.healthy))?;
    let client = connect::client(&addresses, PATIENCE_MS).ok()?;
    let open = |database: &str| vantage.open(&addresses, database);
    let mut survey = Survey::take(&client, &addresses).ok()?;
    let (mut paths, mut catalog_version) = last
        .map(|last| (last.paths.clone(), last.catalog_version))
        .unwrap_or_default();
    if let Some(catalog) = survey.catalog().filter(|catalog| catalog.version != catalog_version)
        && let Ok(read) = open(CATALOG).and_then(|catalog| Paths::read(&catalog))
    {
        (paths, catalog_version) = (read, catalog.version);
    }
    survey.add_paths(&paths);
    survey.add_program(|_| Leases::new(open(LEASES)?, connect::milliseconds(PATIENCE_MS)));
    survey.add_files(|_| open(dqlitepy_files::DATABASE));
    let verdict = Verdict::of(&survey);
    survey.members.sort_by(|one, other| one.address.cmp(&other.address));
    // The roles do not change without a leader.
    for member in survey.members.iter_mut().filter(|member| member.role.is_none()) {
        member.role = last.and_then(|last| last.survey.members.iter().find(|it| it.address == member.address)?.role);
    }
    // Transactions run on the leader, and every member's page has to warn of them.
    let listed = survey.leader.as_ref().and_then(|_| client.sessions().ok());
    let oldest = |age: fn(&Session) -> Option<Duration>| {
        let session = listed.as_ref()?.sessions.iter().max_by_key(|session| age(session))?;
        Some(Oldest {
            seconds: age(session)?.as_secs_f64(),
            session: session.id,
            database: paths.label(session.database.as_deref()?),
        })
    };
    let members = &survey.members;
    let faults = members
        .iter()
        .filter_map(|it| Some((it.address.clone(), member_fault(it, members)?.name())));
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let backups = members
        .iter()
        .filter_map(|it| it.answer.as_ref()?.note.as_ref()?.backup.clone());
    Some(Cluster {
        backup: backups.min_by_key(|it| (!it.has_succeeded, it.age_seconds)),
        knows_sessions: listed.is_some(),
        unreachable_since: unreachable_since(vantage, &survey, last, now),
        files: count_files(
            || open(dqlitepy_files::DATABASE).ok(),
            &survey,
            last.and_then(|it| it.files),
            now,
        ),
        asked_at: now,
        member_faults: faults.collect(),
        oldest_write_lock: oldest(|session| session.write_lock),
        oldest_transaction: oldest(|session| session.transaction),
        survey,
        verdict,
        paths,
        catalog_version,
    })
}

/// A leader knows how long a member has been silent. Other nodes know only when their page first missed it.
fn unreachable_since(vantage: &Vantage, survey: &Survey, last: Option<&Cluster>, now: u64) -> BTreeMap<String, u64> {
    let last = last.filter(|last| now.abs_diff(last.asked_at) < WATCHED_MS);
    let silence = |address| {
        let figures = Figures::of(&*vantage.node()?);
        let mut samples = figures.samples("member_silence_seconds").iter();
        Some(
            (samples
                .find(|it| it.labels.get("member_address") == Some(address))?
                .value?
                * 1000.0) as u64,
        )
    };
    let missing = survey.members.iter().filter(|it| !it.reachable).map(|member| {
        let known = last.and_then(|last| last.unreachable_since.get(&member.address).copied());
        let since = known.unwrap_or_else(|| now.saturating_sub(silence(&member.address).unwrap_or(0)));
        (member.address.clone(), since)
    });
    missing.collect()
}

fn count_files(
    open: impl FnOnce() -> Option<dqlitepy::Connection>,
    survey: &Survey,
    last: Option<Files>,
    now: u64,
) -> Option<Files> {
    let mut databases = leader_of(&survey.members)?.databases()?.iter();
    let version = databases.find(|it| it.name == dqlitepy_files::DATABASE)?.version;
    last.filter(|last| last.read.0 == version || now.abs_diff(last.read.1) < FILES_MS)
        .or_else(|| {
            let (count, bytes) = dqlitepy_files::totals(&open()?).ok()?;
            Some(Files {
                count,
                bytes,
                read: (version, now),
            })
        })
}
