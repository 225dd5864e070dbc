//! Compares the settings of the continuous backups of one cluster through their store, the only place that they share.
//!
//! Each process of `backup --follow` keeps a file with its settings, also while it waits. The active member with `--backup`
//! writes its settings into its lease, and the members compare their settings through their notes.

use std::process;
use std::time::Duration;

use dqlitepy_base::failure::Result;
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::process::{is_other_process, this_host};
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::ownership::heartbeat::{LEASE, read_json};
use crate::store::Store;
use crate::writing::job::Job;

const FOLDER: &str = "notes/peers/settings";
/// How often the file is rewritten. That can be rare: uploads cost money, and settings change only with a restart.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// How long the settings of a process that was killed on another host still count. This includes a margin for clock skew.
const EXPIRY: Duration = Duration::from_secs(300);
/// The longest list of databases that fits into what `read_json` reads. A longer list is announced as "all databases".
const MOST_DATABASES: usize = 150;

/// Describes the settings that can delete or expose the backups of another process.
pub(super) fn describe(job: &Job, cluster: ClusterId) -> Value {
    let hash = |text: &String| XxHash3_64::oneshot(text.as_bytes());
    let recipients = &job.target.recipients.texts;
    let has_list = (1..=MOST_DATABASES).contains(&job.databases.len());
    json!({
        "cluster": cluster.to_string(),
        "host": this_host(),
        "name": std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim(),
        "pid": process::id(),
        "renewed": Moment::now().wall.0,
        "databases": has_list.then(|| Vec::from_iter(job.databases.iter().map(hash))),
        "keep": job.target.keep.map(|keep| keep.as_secs()),
        "recipients": (!recipients.is_empty()).then(|| hash(&json!(recipients).to_string())),
    })
}

fn is_alive(settings: &Value) -> bool {
    let age = settings["renewed"]
        .as_u64()
        .map(|time| Moment::now().wall.0.abs_diff(time));
    let pid = settings["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
    age.is_some_and(|age| Duration::from_millis(age) <= EXPIRY)
        && (settings["host"] != this_host() || pid.is_some_and(is_other_process))
}

/// Returns the path and the content of each process's file.
fn announced(store: &dyn Store) -> Result<Vec<(String, Value)>> {
    let mut found = Vec::new();
    for (name, _) in store.list(FOLDER)?.files {
        let path = format!("{FOLDER}/{name}");
        found.extend(read_json(store, &path)?.map(|settings| (path, settings)));
    }
    Ok(found)
}

/// Describes a difference between two running backups of the same database. The caller puts the store's name before the text.
pub fn difference(store: &dyn Store, cluster: ClusterId) -> Result<Option<String>> {
    let mut all = Vec::from_iter(announced(store)?.into_iter().map(|(_, settings)| settings));
    let lease = read_json(store, LEASE)?.filter(|lease| lease["stopping"] != true);
    all.extend(lease.map(|lease| lease["settings"].clone()));
    all.retain(|it| it["cluster"] == cluster.to_string().as_str() && is_alive(it));
    Ok(all
        .iter()
        .find_map(|one| all.iter().find_map(|other| compare(one, other))))
}

/// Describes how the settings `one` harm the backups that are made with the settings `other`, if they do.
fn compare(one: &Value, other: &Value) -> Option<String> {
    if let (Some(own), Some(others)) = (one["databases"].as_array(), other["databases"].as_array())
        && !own.iter().any(|name| others.contains(name))
    {
        return None;
    }
    // The host name is printed as JSON, which escapes control characters.
    let [first, second] = [one, other].map(|it| format!("process {} on {}", it["pid"], it["name"]));
    let keep = |it: &Value| it["keep"].as_u64().unwrap_or(u64::MAX);
    let harm = match (one["recipients"].as_u64(), other["recipients"].as_u64()) {
        (None, Some(_)) => format!("has no --recipient, and stores plain copies of what {second} encrypts"),
        (Some(own), Some(others)) if own != others => format!("has another --recipient than {second}"),
        _ if keep(one) < keep(other) => format!("has a --keep of {} s, and deletes what {second} keeps", keep(one)),
        _ => return None,
    };
    Some(format!("gets backups with different settings: {first} {harm}"))
}

/// The file with this process's settings.
pub(super) struct Announcement<'a> {
    job: &'a Job,
    path: String,
    /// The cluster that the file names, and when it was written.
    written: Option<(ClusterId, Moment)>,
}

impl<'a> Announcement<'a> {
    pub(super) fn new(job: &'a Job) -> Self {
        let path = format!("{FOLDER}/{:016x}-{}.json", this_host(), process::id());
        Self {
            job,
            path,
            written: None,
        }
    }

    /// Writes the file if the cluster has changed or `RENEW_EVERY` has passed. After a failure the next call tries again.
    pub(super) fn renew(&mut self, cluster: ClusterId) {
        let store = &*self.job.target.store;
        if self
            .written
            .is_some_and(|(named, at)| named == cluster && at.elapsed() < RENEW_EVERY)
            || store
                .write(&self.path, describe(self.job, cluster).to_string().as_bytes())
                .is_err()
        {
            return;
        }
        if self.written.replace((cluster, Moment::now())).is_none() {
            // Deletes the files that killed processes have left. A failure is harmless: a stale file only costs each check a
            // request.
            let files = announced(store).unwrap_or_default();
            for (path, _) in files.iter().filter(|(path, it)| *path != self.path && !is_alive(it)) {
                let _ = store.delete(path);
            }
        }
    }

    /// Removes the file. If the removal fails, the file expires by itself.
    pub(super) fn withdraw(self) {
        if self.written.is_some() {
            let _ = self.job.target.store.delete(&self.path);
        }
    }
}
