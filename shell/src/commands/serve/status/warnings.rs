//! Decides what the status page warns of, and says what to do.
//!
//! A remedy is a constant, with commands between backticks. Names from the cluster appear only in a warning's text.

use std::time::UNIX_EPOCH;

use dqlitepy::NodeState;
use serde_json::{Value, json};

use super::figures::{Figures, list};
use super::history::History;
use crate::commands::cluster::{member_fault, only_copy};
use crate::commands::serve::service::Service;
use crate::report::size;

const DAY: f64 = 86_400.0;
const CERTIFICATE_DAYS: f64 = 30.0;
const MEMORY_SHARE: f64 = 0.85;
const FREE_BYTES: f64 = 512.0 * 1024.0 * 1024.0;
const LOCK_SECONDS: f64 = 10.0;
const TRANSACTION_SECONDS: f64 = 60.0;
const BACKUP_SECONDS: f64 = 60.0;

fn critical(text: &str, remedy: &'static str) -> Value {
    json!({ "level": "critical", "text": text, "remedy": remedy })
}

fn warning(text: &str, remedy: &'static str) -> Value {
    json!({ "level": "warning", "text": text, "remedy": remedy })
}

fn rounded(seconds: f64) -> String {
    let units = [(DAY, "days"), (3600.0, "h"), (60.0, "min")];
    let unit = units.into_iter().find(|(length, _)| seconds >= 2.0 * length);
    let (length, name) = unit.unwrap_or((1.0, "s"));
    format!("{:.0} {name}", seconds / length)
}

fn now() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

/// Returns the warning about this node's state, if it does not serve.
pub(super) fn of_service(service: &Service) -> Option<Value> {
    let state = service.node().and_then(|node| node.status().ok()).map(|it| it.state);
    match state {
        Some(NodeState::Failed) => Some(critical(
            "This node has failed.",
            "Its log has the cause. Check its directory with `dqlitepy doctor DIR`, and start it again.",
        )),
        Some(NodeState::Removed) => Some(critical(
            "This node was removed from its cluster.",
            "Stop it, or add it again with `dqlitepy add CLUSTER ADDRESS`.",
        )),
        _ if service.is_stopping() => Some(warning("This node is stopping.", "It hands its role over first.")),
        Some(NodeState::Running) if !service.is_held() => None,
        _ => Some(warning(
            "This node is starting.",
            "It loads or restores its data, or waits for the other members. Its log says which.",
        )),
    }
}

/// Returns the warnings about the members' answers.
pub(super) fn of_cluster(cluster: &Value) -> Vec<Value> {
    let members = list(&cluster["members"]);
    let leader = members.iter().find(|member| member["leader"] == true);
    let mut found = Vec::new();
    if !cluster.is_null() && leader.is_none() {
        found.push(critical(
            "The cluster has no leader, so it can neither read nor write.",
            "An election takes a few seconds. If this lasts, start the members that are down. Only if a majority is lost for \
             good, use `dqlitepy recover`.",
        ));
    }
    for member in members {
        let address = member["address"].as_str().unwrap_or_default();
        found.extend(member_fault(member, members).map(|it| warning(&format!("{address} {it}."), it.remedy())));
        found.extend(of_certificate(address, member["certificate_expiry"].as_f64()));
    }
    found.extend(only_copy(members).map(|address| {
        critical(
            &format!("Only {address} holds the databases."),
            "Start the other members, and let them be voters or stand-bys: `serve --voters`, `--standbys`.",
        )
    }));
    found
}

fn of_certificate(address: &str, expiry: Option<f64>) -> Option<Value> {
    const REMEDY: &str = "Replace its certificate; `dqlitepy certs` issues one. The node needs no restart.";
    let left = expiry? - now();
    if left <= 0.0 {
        return Some(critical(&format!("The certificate of {address} has expired."), REMEDY));
    }
    let text = format!("The certificate of {address} expires in {}.", rounded(left));
    (left < CERTIFICATE_DAYS * DAY).then(|| warning(&text, REMEDY))
}

/// Returns the warning about the oldest transaction. This node's metrics stand in if the members have not listed their sessions.
pub(super) fn of_transactions(cluster: &Value, figures: &Figures) -> Option<Value> {
    const REMEDY: &str = "Find its id with `dqlitepy sessions CLUSTER`, and end it with `dqlitepy end CLUSTER ID`.";
    let older_than = |seconds: f64, name: &str| {
        let age = cluster[name].as_f64().or_else(|| figures.value(name));
        age.filter(|age| *age >= seconds).map(rounded)
    };
    if let Some(age) = older_than(LOCK_SECONDS, "oldest_write_lock_seconds") {
        let text = format!("A session has held a write lock for {age}, which blocks all other writes to its database.");
        return Some(critical(&text, REMEDY));
    }
    let age = older_than(TRANSACTION_SECONDS, "oldest_transaction_seconds")?;
    Some(warning(
        &format!("A transaction or a statement has been open for {age}."),
        REMEDY,
    ))
}

/// Returns the warnings that come from this node's metrics.
pub(super) fn of_work(history: &History) -> Vec<Value> {
    const MEMORY: &str = "Raise `--memory-limit-mb` or the cgroup's limit on every member, switch them to `--storage file`, or delete data and \
         run VACUUM.";
    let figures = &history.figures;
    let mut found = Vec::new();
    if let Some(free) = figures.value("disk_free_bytes").filter(|free| *free < FREE_BYTES) {
        found.push(critical(
            &format!("The disk of this node has only {} free.", size(free as u64)),
            "Free some space or enlarge the disk. A member with a full disk cannot store writes.",
        ));
    }
    if history.has_any("memory_refusals") {
        found.push(critical(
            "The memory limit has refused writes in the last 15 minutes.",
            MEMORY,
        ));
    } else if let (Some(data), Some(limit)) = (figures.value("data_bytes"), figures.value("data_limit_bytes"))
        && data >= limit * MEMORY_SHARE
    {
        let (data, limit) = (size(data as u64), size(limit as u64));
        let text = format!("The databases have {data}, and the memory limit allows {limit}.");
        found.push(warning(&text, MEMORY));
    }
    if history.has_any("snapshot_failures") {
        found.push(warning(
            "A snapshot has failed in the last 15 minutes, so the raft log grows.",
            "The node's log has the cause. Usually the disk or the memory is full.",
        ));
    }
    found
}

/// Returns the warnings about the continuous backup and its store.
pub(super) fn of_backup(backup: &Value) -> Vec<Value> {
    const SEE_LOG: &str = "The members' logs have the cause. Check that the store can be reached and has space.";
    let mut found = Vec::new();
    if backup["has_conflict"] == true {
        found.push(critical(
            "Another cluster uses the backup's store.",
            "Give each cluster a store of its own. `dqlitepy backup --list STORE` names the clusters.",
        ));
    }
    if let Some(age) = backup["age_seconds"].as_f64().filter(|age| *age >= BACKUP_SECONDS) {
        found.push(critical(
            &format!("No backup has succeeded for {}.", rounded(age)),
            SEE_LOG,
        ));
    }
    let store = &backup["store"];
    if store["is_listed"] == false {
        found.push(warning("The backup's store cannot be listed.", SEE_LOG));
    }
    for database in list(&store["databases"]).iter().filter(|it| it["is_damaged"] == true) {
        found.push(warning(
            &format!(
                "A part of the backup of {} is damaged.",
                database["name"].as_str().unwrap_or_default()
            ),
            "`dqlitepy backup --verify STORE` names the files. Put them back if you have a copy of the store.",
        ));
    }
    found
}
