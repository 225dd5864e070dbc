//! Finds an operator's mistakes in the members' settings and notes. Members that report neither are left out.

use std::collections::BTreeMap;
use std::fmt;

use super::expiry;
use super::note::{BackupState, HIDDEN, Note};
use super::survey::Member;

/// The age at which a backup gets a warning. A full copy of large databases can take much longer.
const LATE_SECONDS: u64 = 60;
/// The age at which a backup is a fault, as in the alert `DqlitepyBackupOld`, and that age after a failed attempt.
const OLD_SECONDS: u64 = 3600;
const FAILING_SECONDS: u64 = 30;

#[derive(Clone, Copy, PartialEq)]
enum Rule {
    /// A difference can cost data.
    Must,
    /// The same, among the members with one backup store.
    MustForStore,
    /// The operator may have chosen the difference.
    Should,
}

/// The keys in the program's notes whose values must agree among the members. All other keys have `Rule::Should`. A node reports
/// the rules for its own settings. Only the members that have a key are compared.
const SETTINGS: [(&str, Rule); 7] = [
    ("files", Rule::Must),
    ("except", Rule::Must),
    ("keep-deleted", Rule::Must),
    ("folder-variables", Rule::Must),
    ("folder-argument", Rule::Must),
    ("backup-keep", Rule::MustForStore),
    ("backup-recipient", Rule::MustForStore),
];

pub struct Finding {
    /// Otherwise it is a warning.
    pub is_fault: bool,
    pub text: String,
    /// Has commands between backticks.
    pub remedy: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. What to do: {}", self.text, self.remedy)
    }
}

/// A member's address and note.
type Host<'a> = (&'a str, &'a Note);

fn hosts(members: &[Member]) -> Vec<Host<'_>> {
    let mut hosts: Vec<_> = members
        .iter()
        .filter_map(|it| Some((it.address.as_str(), it.answer.as_ref()?.note.as_ref()?)))
        .collect();
    hosts.sort_by_key(|(address, _)| *address);
    hosts
}

/// Adds the node's settings to the program's. An application that embeds its node has only the node's settings.
fn all_settings(member: &Member) -> Option<Note> {
    let mut note = member.answer.as_ref()?.note.clone().unwrap_or_default();
    if let Some(setup) = member.setup() {
        note.set("voters", setup.voters);
        setup
            .settings
            .iter()
            .for_each(|it| note.set(&it.key.replace('_', "-"), &it.value));
    }
    Some(note)
}

fn differences(members: &[Member]) -> Vec<Finding> {
    let notes = BTreeMap::from_iter(
        members
            .iter()
            .filter_map(|it| Some((it.address.as_str(), all_settings(it)?))),
    );
    let hosts = Vec::from_iter(notes.iter().map(|(address, note)| (*address, note)));
    let keys = notes.values().flat_map(|it| it.settings.keys());
    let mut rules = BTreeMap::from_iter(keys.map(|key| (key.clone(), Rule::Should)));
    rules.extend(SETTINGS.map(|(key, rule)| (key.to_owned(), rule)));
    let reported = members.iter().filter_map(Member::setup).flat_map(|it| &it.settings);
    rules.extend(
        reported
            .filter(|it| it.must_agree)
            .map(|it| (it.key.replace('_', "-"), Rule::Must)),
    );
    let mut found = Vec::new();
    for (key, rule) in rules {
        match rule {
            Rule::MustForStore => found.extend(
                grouped(&hosts, "backup")
                    .values()
                    .filter_map(|it| difference(it, &key, rule)),
            ),
            _ => found.extend(difference(&hosts, &key, rule)),
        }
    }
    found
}

pub fn findings(members: &[Member]) -> Vec<Finding> {
    let (hosts, mut found) = (hosts(members), differences(members));
    found.extend(
        hosts
            .iter()
            .flat_map(|host| [outside(host), backup(host), hold(host), secret(host)])
            .flatten(),
    );
    found.extend(hosts.iter().find_map(left_data));
    found.extend(hosts.iter().filter_map(sql).flatten().flatten());
    if hosts.len() == members.len() {
        found.extend(lone_program(&hosts));
    }
    found
}

/// Describes the most recent backup, if a member makes one.
pub(super) fn backup_summary(members: &[Member]) -> Option<String> {
    let states = hosts(members).into_iter().filter_map(|(_, note)| note.backup.as_ref());
    let best = states.min_by_key(|it| (!it.has_succeeded, it.age_seconds))?;
    Some(match best.has_succeeded {
        true => format!("{} s old", best.age_seconds),
        false => "none has succeeded since the start".to_owned(),
    })
}

fn sql((address, note): &Host<'_>) -> Option<[Option<Finding>; 3]> {
    let state = note.sql_state.as_ref()?;
    let finding = |is_fault, text, remedy: &str| Finding {
        is_fault,
        text,
        remedy: remedy.to_owned(),
    };
    // Public certificates are usually renewed 30 days ahead, and a token lasts 30 days by default.
    let certificate = state
        .certificate_expiry
        .and_then(|at| expiry::describe(&format!("the --sql-cert of {address}"), at, 14));
    let token = state
        .token
        .as_ref()
        .and_then(|(at, database)| expiry::describe(&format!("a token for {database:?} in use at {address}"), *at, 7));
    Some([
        certificate.map(|(has_expired, text)| finding(has_expired, text, "renew its files, which needs no restart")),
        token.map(|(_, text)| finding(false, text, "give its client a new one from `dqlitepy token`")),
        state.unreachable.as_ref().map(|port| {
            let text = format!("{address} cannot forward SQL to {port}, so transactions fail behind a load balancer");
            finding(true, text, "let the members reach each other's port of --sql")
        }),
    ])
}

fn grouped<'a>(hosts: &[Host<'a>], key: &str) -> BTreeMap<&'a str, Vec<Host<'a>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for &(address, note) in hosts {
        if let Some(value) = note.settings.get(key) {
            groups.entry(value.as_str()).or_default().push((address, note));
        }
    }
    groups
}

fn difference(hosts: &[Host<'_>], key: &str, rule: Rule) -> Option<Finding> {
    let mut groups = Vec::from_iter(grouped(hosts, key));
    // The minority comes first, because it probably has the mistake.
    groups.sort_by_key(|(_, hosts)| hosts.len());
    let (_, note) = groups.first().filter(|_| groups.len() > 1)?.1.first()?;
    let parts = groups.iter().zip(1..).map(|((value, hosts), number)| {
        // The status page has no authentication, so it gets no digest either.
        let value = match value.starts_with(HIDDEN) {
            true => &format!("{HIDDEN} {number}"),
            false => *value,
        };
        format!(
            "{value} on {}",
            Vec::from_iter(hosts.iter().map(|it| it.0)).join(" and ")
        )
    });
    // A client of one member is refused by another if their pools have no authority in common.
    let is_in_all = |mark| groups.iter().all(|(marks, _)| marks.split(',').any(|it| it == mark));
    if key.ends_with(".crt") {
        return Some(Finding {
            is_fault: !groups[0].0.split(',').any(is_in_all),
            text: format!(
                "the authorities in {} differ: {}",
                key.escape_debug(),
                Vec::from_iter(parts).join(", but ")
            ),
            remedy: "give all members the same file or secret, or a new leader will refuse some clients".to_owned(),
        });
    }
    let (subject, change) = match key {
        "folder-variables" => ("the variables that name the folder differ".to_owned(), "variables"),
        "folder-argument" => ("the program's arguments differ".to_owned(), "program and folder"),
        _ => (format!("the setting {} differs", key.escape_debug()), "value"),
    };
    Some(Finding {
        is_fault: rule != Rule::Should,
        text: format!("{subject}: {}", Vec::from_iter(parts).join(", but ")),
        remedy: format!(
            "give all hosts the same {change}, and on each changed one {}",
            restart(note)
        ),
    })
}

/// A program that also uses the folder probably keeps only a cache or a copy elsewhere.
fn outside((address, note): &Host<'_>) -> Option<Finding> {
    (!note.outside.is_empty()).then(|| Finding {
        is_fault: !note.uses_folder,
        text: format!("the program on {address} writes {} outside the folder, where nothing is replicated", note.outside.join(" and ")),
        remedy: format!(
            "point the program to the folder of --databases, or add the name of a file that may be lost to --except. Then {}. \
             Data that was written outside stays there",
            restart(note)
        ),
    })
}

fn backup((address, note): &Host<'_>) -> Option<Finding> {
    let &BackupState {
        age_seconds,
        has_succeeded,
        has_failed,
        has_conflict,
        ..
    } = note.backup.as_ref()?;
    let log = unit(note).map_or("that host's log".to_owned(), |unit| {
        format!("`journalctl -u {unit}` on that host")
    });
    let is_fault = has_conflict || has_failed || age_seconds >= OLD_SECONDS;
    let repair = match is_fault {
        true => format!("correct the store, its keys or its permissions; {log} has the cause"),
        false => format!("wait if a large copy is under way, because no attempt has failed there; otherwise see {log}"),
    };
    let (state, remedy) = match has_succeeded {
        _ if has_conflict => (
            "goes to a store that another cluster, or a copy of this one, uses".to_owned(),
            format!(
                "see {log} first. If this cluster has the right data and is to keep the store, stop the other's backup, and run \
                 `dqlitepy backup CLUSTER STORE --take-over`. Otherwise give it a store of its own, and {}",
                restart(note)
            ),
        ),
        _ if age_seconds < if has_failed { FAILING_SECONDS } else { LATE_SECONDS } => return None,
        true => (format!("has not succeeded for {age_seconds} s"), repair),
        false => (
            format!("has never succeeded since its start {age_seconds} s ago"),
            repair,
        ),
    };
    Some(Finding {
        is_fault,
        text: format!("the backup of {address} {state}"),
        remedy,
    })
}

fn hold((address, note): &Host<'_>) -> Option<Finding> {
    note.holds_clients.then(|| Finding {
        is_fault: true,
        text: format!("{address} accepts no clients, because it waits for a restore or for the store of its backup"),
        remedy: "see that host's log, which says whether to wait".to_owned(),
    })
}

fn left_data((address, note): &Host<'_>) -> Option<Finding> {
    note.backup.as_ref()?.has_left_data.then(|| Finding {
        is_fault: false,
        text: format!("the backup store of {address} has writes of an earlier cluster that this one may lack"),
        remedy: "repeat this check with `--backup STORE`, which says how to restore them".to_owned(),
    })
}

fn secret((address, note): &Host<'_>) -> Option<Finding> {
    note.has_bad_secret.then(|| Finding {
        is_fault: true,
        text: format!("the host of {address} cannot use the file of its TLS secret, so its next start would fail"),
        remedy: "copy that file from another member if it is damaged or missing, and run `chown USER FILE` and `chmod 600 FILE` \
                 with the service's user".to_owned(),
    })
}

/// Only `run` has the setting `except`.
fn lone_program(hosts: &[Host<'_>]) -> Option<Finding> {
    let mut running = hosts.iter().filter(|(_, note)| note.settings.contains_key("except"));
    let (address, _) = running.next()?;
    (hosts.len() > 1 && running.next().is_none()).then(|| Finding {
        is_fault: false,
        text: format!("only {address} has a program, so no host can take it over"),
        remedy: "start another member with the same options and program".to_owned(),
    })
}

/// People copy the name into a shell.
fn unit(note: &Note) -> Option<&str> {
    let is_plain = |name: &&str| {
        !name.starts_with('-') && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.@".contains(it))
    };
    note.unit.as_deref().filter(is_plain)
}

fn restart(note: &Note) -> String {
    unit(note).map_or("restart dqlitepy".to_owned(), |unit| {
        format!("run `systemctl restart {unit}`")
    })
}
