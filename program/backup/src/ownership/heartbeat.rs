//! The files that a backup rewrites to show that its cluster is alive.

use std::io::Read;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use serde_json::{Value, json};

use super::descent::FOLDER;
use crate::clock::Time;
use crate::cluster::source::{LogEnd, Survey};
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::store::Store;

/// How often a heartbeat or a lease is rewritten.
pub const RENEW_EVERY: Duration = Duration::from_secs(5);
/// The writer of a heartbeat or a lease that has not changed for this long counts as dead.
pub const EXPIRY: Duration = Duration::from_secs(15);
/// The file in which members with `serve --backup` agree on one of them.
pub const LEASE: &str = "v1/.lease.json";

/// A continuous backup of all databases has run from `since`, and has every write that was acknowledged before `until`.
#[derive(Clone, Copy)]
pub struct Coverage {
    pub since: Time,
    pub until: Time,
}

pub(super) fn heartbeat_path(cluster: ClusterId) -> String {
    format!("{FOLDER}/{cluster}.heartbeat")
}

fn single_backup_path(cluster: ClusterId) -> String {
    format!("{FOLDER}/{cluster}.single")
}

fn write_sign(store: &dyn Store, path: &str, survey: &Survey, mut content: Value) -> Result<()> {
    let now = Moment::now();
    (content["member"], content["term"]) = (survey.leader.as_str().into(), survey.term.into());
    content["written"] = survey.last_write().into();
    (content["renewed"], content["uptime"]) = (now.wall.0.into(), now.steady.into());
    store.write(path, content.to_string().as_bytes())
}

/// Returns the time and the leader's address in a file. It only serves messages, so a failure counts as a missing file.
fn read_sign(store: &dyn Store, path: &str) -> Option<(Time, String)> {
    let sign = read_json(store, path).ok()??;
    Some((Time(sign["renewed"].as_u64()?), sign["member"].as_str()?.to_owned()))
}

/// Tells other clusters that this one is alive. `survey` may be any of the leader's term; the first one helps `last_write_of` most.
pub fn write_heartbeat(
    store: &dyn Store,
    cluster: ClusterId,
    survey: &Survey,
    coverage: Option<Coverage>,
) -> Result<()> {
    let (since, until) = coverage.map(|it| (it.since.0, it.until.0)).unzip();
    write_sign(
        store,
        &heartbeat_path(cluster),
        survey,
        json!({"stopped": false, "since": since, "until": until, "versions": true}),
    )
}

/// Records that the continuous backup has stopped. The cluster must have answered just now, because this is a heartbeat too.
/// `is_final` if its only node stops for good, and the store has everything.
pub fn note_stop(store: &dyn Store, cluster: ClusterId, survey: &Survey, is_final: bool) {
    // Without it, the backup only seems to run for a few seconds more.
    let _ = write_sign(
        store,
        &heartbeat_path(cluster),
        survey,
        json!({"stopped": true, "final": is_final, "versions": true}),
    );
}

/// Records a single backup for `last_sign` and `last_single_backup`. A store that forbids replacing files keeps the first record.
pub fn note_single_backup(store: &dyn Store, cluster: ClusterId, survey: &Survey) {
    let _ = write_sign(store, &single_backup_path(cluster), survey, json!({"stopped": true}));
}

/// Returns a value that changes whenever a single backup of the cluster begins or ends.
pub fn last_single_backup(store: &dyn Store, cluster: ClusterId) -> Result<Option<Value>> {
    read_json(store, &single_backup_path(cluster))
}

/// Returns when a cluster last wrote to the store, and its leader's address then.
pub fn last_sign(store: &dyn Store, cluster: ClusterId) -> Option<(Time, String)> {
    read_sign(store, &heartbeat_path(cluster)).max(read_sign(store, &single_backup_path(cluster)))
}

/// Returns the leader's address and term in the cluster's last heartbeat and at its last single backup. 0.9 records no term.
pub(crate) fn signers(store: &dyn Store, cluster: ClusterId) -> Result<Vec<(String, Option<u64>)>> {
    let mut signers = Vec::new();
    for path in [heartbeat_path(cluster), single_backup_path(cluster)] {
        let sign = read_json(store, &path)?.unwrap_or_default();
        signers.extend(
            sign["member"]
                .as_str()
                .map(|leader| (leader.to_owned(), sign["term"].as_u64())),
        );
    }
    Ok(signers)
}

/// Returns a log index that no write of `term` or an earlier term exceeds, if a backup has seen a later leader. A log whose last
/// entry has that term can continue beyond the index, but only with entries that were never committed or have changed no table.
fn last_write_of(store: &dyn Store, cluster: ClusterId, term: u64) -> Result<Option<u64>> {
    let mut bounds = Vec::new();
    for path in [heartbeat_path(cluster), single_backup_path(cluster)] {
        let sign = read_json(store, &path)?.unwrap_or_default();
        bounds.extend(sign["written"].as_u64().filter(|_| sign["term"].as_u64() > Some(term)));
    }
    Ok(bounds.into_iter().min())
}

/// Whether a store that has the cluster's log up to the index `stored` may have writes that a log with this `end` lacks. A deposed
/// leader's log can be longer than the store's, so the index alone does not tell.
pub fn is_ahead(store: &dyn Store, cluster: ClusterId, stored: u64, end: LogEnd) -> Result<bool> {
    let last_write = end.term.map_or(Ok(None), |term| last_write_of(store, cluster, term))?;
    Ok(stored > end.index || last_write.is_some_and(|last| stored >= last))
}

pub(super) fn forget_signs(store: &dyn Store, cluster: ClusterId) -> Result<()> {
    store.delete(&heartbeat_path(cluster))?;
    store.delete(&single_backup_path(cluster))
}

/// The time and the kind of a cluster's last backup.
pub struct Sign {
    pub time: Time,
    /// If true, a step or a mark follows each new version of a database within seconds, even if no page has changed.
    pub is_continuous: bool,
}

/// Whether the store has answered that it lacks the cluster's heartbeat.
pub fn lacks_heartbeat(store: &dyn Store, cluster: ClusterId) -> bool {
    matches!(read_json(store, &heartbeat_path(cluster)), Ok(None))
}

pub fn last_backup(store: &dyn Store, cluster: ClusterId) -> Result<Option<Sign>> {
    let mut signs = Vec::new();
    for (path, is_continuous) in [(heartbeat_path(cluster), true), (single_backup_path(cluster), false)] {
        let content = read_json(store, &path)?.unwrap_or_default();
        signs.extend(content["renewed"].as_u64().map(|time| Sign {
            time: Time(time),
            is_continuous,
        }));
    }
    // A time in the future must not hide the other one.
    let now = Moment::now().wall;
    Ok(signs.into_iter().min_by_key(|sign| sign.time.0.abs_diff(now.0)))
}

/// Returns the time of a cluster's last heartbeat; None if its backup has stopped in order.
pub fn last_heartbeat(store: &dyn Store, cluster: ClusterId) -> Option<Time> {
    let heartbeat = read_json(store, &heartbeat_path(cluster)).ok()??;
    heartbeat["renewed"]
        .as_u64()
        .filter(|_| heartbeat["stopped"] != true)
        .map(Time)
}

/// Returns the content of a heartbeat or a lease; None if the file is missing or holds no JSON.
pub fn read_json(store: &dyn Store, path: &str) -> Result<Option<Value>> {
    let Some(file) = store.read(path)? else {
        return Ok(None);
    };
    let mut content = Vec::new();
    // A read that breaks off must not look like a change or a missing file.
    let read = file.take(4096).read_to_end(&mut content);
    read.map_err(|error| Failure::new(format!("cannot read {path} in {}: {error}", store.name())))?;
    Ok(serde_json::from_slice(&content).ok())
}

/// Returns the coverage in a cluster's heartbeat. Without it, idle databases only seem to end earlier.
pub fn coverage(store: &dyn Store, cluster: ClusterId) -> Option<Coverage> {
    let heartbeat = read_json(store, &heartbeat_path(cluster)).ok()??;
    let time = |key: &str| heartbeat[key].as_u64().map(Time);
    Some(Coverage {
        since: time("since")?,
        until: time("until")?,
    })
}
