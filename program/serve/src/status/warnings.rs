//! Decides what the status page warns of, and says what to do.
//!
//! A remedy has commands between backticks. People copy them into a shell, so they get only addresses and ids from the cluster.

use dqlitepy::NodeState;
use dqlitepy_base::report::size;
use dqlitepy_cluster::leases::{BLOCKED_REMEDY, Program};
use dqlitepy_cluster::{
    EXPIRY_REMEDY, MIXED_MODES_REMEDY, Survey, expiring, findings, hazards, leader_of, member_fault, mixed_modes,
    only_copy,
};
use serde::Serialize;

use super::content::Backup;
use super::figures::Figures;
use super::history::History;
use super::members::{Cluster, Oldest};
use crate::service::Service;

const DAY: f64 = 86_400.0;
const MEMORY_SHARE: f64 = 0.85;
const FREE_BYTES: f64 = 512.0 * 1024.0 * 1024.0;
const LOCK_SECONDS: f64 = 10.0;
const TRANSACTION_SECONDS: f64 = 60.0;
const BACKUP_SECONDS: f64 = 60.0;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Critical,
    Warning,
}

#[derive(Serialize)]
pub(super) struct Warning {
    pub(super) level: Level,
    text: String,
    remedy: String,
}

impl Warning {
    /// Replaces a placeholder in the remedy, unless the value has characters that no address has.
    pub(super) fn with(mut self, placeholder: &str, value: &str) -> Self {
        if value.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c)) && !value.starts_with('-') {
            let quote = if value.contains('[') { "'" } else { "" };
            self.remedy = self
                .remedy
                .replace(&format!(" {placeholder}"), &format!(" {quote}{value}{quote}"));
        }
        self
    }
}

fn critical(text: &str, remedy: &'static str) -> Warning {
    Warning {
        level: Level::Critical,
        ..warning(text, remedy)
    }
}

fn warning(text: &str, remedy: &'static str) -> Warning {
    Warning {
        level: Level::Warning,
        text: text.to_owned(),
        remedy: remedy.to_owned(),
    }
}

fn sentence(text: &str) -> String {
    let (first, rest) = text.split_at_checked(1).unwrap_or(("", text));
    format!("{}{rest}.", first.to_uppercase())
}

fn rounded(seconds: f64) -> String {
    let units = [(DAY, "days"), (3600.0, "h"), (60.0, "min")];
    let unit = units.into_iter().find(|(length, _)| seconds >= 2.0 * length);
    let (length, name) = unit.unwrap_or((1.0, "s"));
    format!("{:.0} {name}", seconds / length)
}

/// Returns the warning about this node's state, if it does not serve.
pub(super) fn of_service(service: &Service, address: &str) -> Option<Warning> {
    let state = service.node().and_then(|node| node.status().ok()).map(|it| it.state);
    match state {
        Some(NodeState::Failed) => Some(critical(
            "This node has failed.",
            "Its log has the cause. Check its directory with `dqlitepy doctor DIR`, and start it again.",
        )),
        Some(NodeState::Removed) => Some(
            critical(
                "This node was removed from its cluster.",
                "Stop it, or add it again with `dqlitepy add CLUSTER ADDRESS`.",
            )
            .with("ADDRESS", address),
        ),
        _ if service.is_stopping() => Some(warning("This node is stopping.", "It hands its role over first.")),
        Some(NodeState::Running) if !service.is_held() => None,
        _ => Some(warning(
            "This node is starting.",
            "It loads or restores its data, or waits for the other members. Its log says which.",
        )),
    }
}

pub(super) fn of_program(program: &Program) -> Option<Warning> {
    const REMEDY: &str = "If this lasts, read the log of `dqlitepy run` on the hosts.";
    if let Some(problem) = &program.file_problem {
        let remedy = "Correct that, remove the file, or leave it out with --except.";
        return Some(critical(&format!("The program's commits fail: {problem}."), remedy));
    }
    let blocked = program.blocked_hosts().join(". ");
    match program.state {
        "stopped" => Some(critical("The program runs on no host.", REMEDY)),
        "failing" => Some(critical("The program fails its check.", REMEDY)),
        "starting" => Some(warning("The program has not passed its check yet.", REMEDY)),
        _ if !blocked.is_empty() => Some(warning(&format!("{blocked}."), BLOCKED_REMEDY)),
        _ if !program.unsafe_files.is_empty() => Some(warning(
            &format!("{}.", program.unsafe_files.join(". ")),
            dqlitepy_files::UNSAFE_REMEDY,
        )),
        _ => {
            let failing = program.hosts.iter().find(|it| it.state == "failing")?;
            Some(warning(
                &format!("The program on {} fails its check.", failing.address),
                REMEDY,
            ))
        }
    }
}

/// Returns the warnings about the members' answers.
pub(super) fn of_members(survey: &Survey) -> Vec<Warning> {
    let members = &survey.members;
    let mut found = Vec::new();
    if leader_of(members).is_none() {
        found.push(critical(
            "The cluster has no leader, so it can neither read nor write.",
            "An election takes a few seconds. If this lasts, start the members that are down. Only if a majority is lost for \
             good, use `dqlitepy recover`.",
        ));
    }
    for member in members {
        let address = &member.address;
        found.extend(
            member_fault(member, members)
                .map(|it| warning(&format!("{address} {it}."), it.remedy()).with("MEMBER", address)),
        );
    }
    found.extend(findings(members).into_iter().chain(hazards(survey)).map(|it| Warning {
        level: if it.is_fault { Level::Critical } else { Level::Warning },
        text: sentence(&it.text),
        remedy: sentence(&it.remedy),
    }));
    for (has_expired, text) in expiring(members) {
        let level = if has_expired { critical } else { warning };
        found.push(level(&format!("The certificate of {text}."), EXPIRY_REMEDY));
    }
    let modes = mixed_modes(members).map(|modes| format!("The members' storage modes differ: {modes}."));
    found.extend(modes.map(|text| warning(&text, MIXED_MODES_REMEDY)));
    found.extend(only_copy(members).map(|address| {
        critical(
            &format!("Only {address} holds the databases."),
            "Start the other members, and let them be voters or stand-bys: `--voters`, `--standbys`.",
        )
    }));
    found
}

/// Returns the warning about the oldest transaction. This node's metrics stand in if the members have not listed their sessions.
pub(super) fn of_transactions(cluster: Option<&Cluster>, figures: &Figures) -> Option<Warning> {
    const REMEDY: &str = "`dqlitepy sessions CLUSTER` shows its program, and `dqlitepy end CLUSTER ID` ends it.";
    let older_than = |limit: f64, oldest: Option<&Oldest>, metric: &str, what: &str, effect: &str| {
        let age = oldest.map(|it| it.seconds).or_else(|| figures.value(metric));
        let age = rounded(age.filter(|age| *age >= limit)?);
        Some(match oldest {
            Some(Oldest { session, database, .. }) => {
                let text = format!("Session {session} {what} on {database} for {age}{effect}.");
                warning(&text, REMEDY).with("ID", &session.to_string())
            }
            None => warning(&format!("A session {what} for {age}{effect}."), REMEDY),
        })
    };
    let lock = older_than(
        LOCK_SECONDS,
        cluster.and_then(|it| it.oldest_write_lock.as_ref()),
        "oldest_write_lock_seconds",
        "has held a write lock",
        ", which blocks all other writes to that database",
    );
    let transaction = older_than(
        TRANSACTION_SECONDS,
        cluster.and_then(|it| it.oldest_transaction.as_ref()),
        "oldest_transaction_seconds",
        "has had a transaction or a statement open",
        "",
    );
    lock.map(|lock| Warning {
        level: Level::Critical,
        ..lock
    })
    .or(transaction)
}

/// Returns the warnings that come from this node's metrics.
pub(super) fn of_work(history: &History) -> Vec<Warning> {
    const MEMORY: &str = "Raise `--memory-limit-mb` or the cgroup's limit on every member, switch them to `--storage file`, or delete data and \
         run VACUUM.";
    let figures = &history.figures;
    let mut found = Vec::new();
    if let Some(free) = figures.value("disk_free_bytes").filter(|free| *free < FREE_BYTES) {
        found.push(critical(
            &format!("The disk of this node has only {} free.", size(free as u64)),
            "Free some space, enlarge the disk, or delete data and run VACUUM. A member with a full disk cannot store writes.",
        ));
    }
    if history.has_memory_refusal() {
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
    if history.has_snapshot_failure() {
        found.push(warning(
            "A snapshot has failed in the last 15 minutes, so the raft log grows.",
            "The node's log has the cause. Usually the disk or the memory is full.",
        ));
    }
    found
}

/// Returns the warnings about the continuous backup and its store.
pub(super) fn of_backup(backup: &Backup) -> Vec<Warning> {
    const SEE_LOG: &str = "The members' logs have the cause. Check that the store can be reached and has space.";
    let mut found = Vec::new();
    if backup.has_conflict {
        found.push(critical(
            "Another cluster uses the backup's store.",
            "Give each cluster a store of its own. `dqlitepy backup --list STORE` names the clusters.",
        ));
    }
    if backup.age_seconds >= BACKUP_SECONDS {
        found.push(critical(
            &format!("No backup has succeeded for {}.", rounded(backup.age_seconds)),
            SEE_LOG,
        ));
    }
    let Some(store) = &backup.store else { return found };
    if !store.is_listed {
        found.push(warning("The backup's store cannot be listed.", SEE_LOG));
    }
    for database in store.databases.iter().filter(|it| it.is_damaged) {
        found.push(warning(
            &format!(
                "A part of the backup of {} is damaged.",
                database.path.as_ref().unwrap_or(&database.name)
            ),
            "`dqlitepy backup --verify STORE` names the files. Put them back if you have a copy of the store.",
        ));
    }
    found
}
