//! Implements `dqlitepy status`, which shows the state of each member.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use dqlitepy::Client;
use dqlitepy_base::failure::Result;
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Running, is_interrupted, warn};
use dqlitepy_connect::{self as connect, Cluster, LeaderWatch, Paths};
use dqlitepy_folder::CATALOG;
use serde::Serialize;

use super::findings::{Finding, backup_summary, findings};
use super::leases::Leases;
use super::refusal;
use super::survey::{Database, Member, PATIENCE_MS, Survey};
use super::survival::{self, hazards};
use super::verdict::{self, Verdict};

#[derive(Args, Debug)]
pub struct Status {
    #[command(flatten)]
    pub cluster: Cluster,
    /// Show it anew every so many seconds
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2")]
    watch: Option<u32>,
    /// Exit with 1 if the loss of a host or a restart of all could cost data or the service: if too few members vote, voters share a host needlessly, or a listed host runs outside the cluster; if a member could not start again, has a certificate near its end, is unreachable, cannot reach another voter, lags, is in doubt, belongs to another cluster, has an address that leads to another node, has damaged or differing data, or a full or failing disk; if settings that must agree or pools of clients differ, a backup fails, a secret's file is unusable, a --sql-cert has expired, members cannot reach each other's --sql port, or this host's environment file has an ignored line; or if the program of `run` works on no host, cannot be taken over by a waiting host, has its databases outside the folder, or has files that need --mount
    #[arg(long, conflicts_with = "watch")]
    check: bool,
    /// With --check, also plan a restore from this store, show its warnings, and fail unless it would bring the newest data. A continuous backup gets 30 s, or --timeout, to catch up
    #[arg(long, value_name = "STORE", requires = "check", conflicts_with = "watch")]
    pub backup: Option<String>,
    /// Serve the status page until this command is ended: a port, which listens on loopback only, or an address
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["watch", "check", "backup", "json"])]
    pub http: Option<String>,
}

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    verdict: Verdict,
    #[serde(flatten)]
    survey: Survey,
}

/// `local` has the faults and warnings that the caller has found on this host.
pub fn status(options: Status, local: &[Finding]) -> Result<i32> {
    let Status {
        cluster, watch, check, ..
    } = options;
    let addresses = connect::prepare(&cluster.addresses, &cluster.connect)?;
    let client = connect::client(&addresses, cluster.connect.timeout_ms(10))?;
    let own = connect::own_address(&cluster.addresses);
    let _running = Running::client(&client);
    loop {
        // A refusal is reported first, because the search for a leader would then take its whole timeout.
        let refusal = refusal::of(&cluster.addresses).inspect(|it| warn(&format!("Fault: {it}")));
        let mut found = match look(&client, &addresses, watch.is_none()) {
            Err(failure) if watch.is_some() && failure.is_interrupt() => return Ok(0),
            found => found?,
        };
        let removed = own.as_deref().and_then(|it| survival::removed(it, &found.survey));
        found.verdict.faults.extend(removed.iter().map(|it| it.text.clone()));
        for finding in local {
            match finding.is_fault {
                true => found.verdict.faults.push(finding.text.clone()),
                false if finding.remedy.is_empty() => found.verdict.warnings.push(finding.text.clone()),
                false => found.verdict.warnings.push(finding.to_string()),
            }
        }
        found.verdict.faults.extend(refusal);
        if found.survey.leader.is_none() && watch.is_none() {
            found.verdict.warnings.extend(connect::stopped_node());
        }
        found.verdict.healthy = found.verdict.faults.is_empty();
        if watch.is_some() && io::stdout().is_terminal() && !cluster.json {
            // Moves the cursor to the upper left corner and clears the screen.
            report::text("\x1b[H\x1b[J")?;
        }
        show(&found, removed, cluster.json)?;
        let Some(seconds) = watch else {
            return Ok(exit_code(&found, check));
        };
        let until = Instant::now() + Duration::from_secs(seconds.max(1).into());
        while Instant::now() < until {
            if is_interrupted() {
                return Ok(0);
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}

fn exit_code(Report { survey, verdict }: &Report, check: bool) -> i32 {
    if survey.leader.is_none() {
        // Exit with 1 after a refusal, because 3 would tell a script that waiting helps.
        return if survey.members.iter().any(|it| it.refuses) {
            1
        } else {
            3
        };
    }
    if !check || verdict.healthy {
        return 0;
    }
    warn(&format!("The cluster is not healthy: {}", verdict.faults.join("; ")));
    1
}

fn look(client: &Client, addresses: &str, writes: bool) -> Result<Report> {
    let _watch = LeaderWatch::start(addresses);
    let mut survey = Survey::take_with(client, addresses, writes)?;
    if let (Some(leader), Some(_)) = (&survey.leader, survey.catalog()) {
        // The names do if the catalog cannot be read.
        let paths = connect::session(leader, CATALOG, PATIENCE_MS).and_then(|catalog| Paths::read(&catalog));
        survey.add_paths(&paths.unwrap_or_default());
    }
    survey.add_program(|leader| Leases::connect(leader, PATIENCE_MS));
    survey.add_files(|leader| connect::session(leader, dqlitepy_files::DATABASE, PATIENCE_MS));
    let mut verdict = Verdict::of(&survey);
    // Errors are ignored, because listing sessions needs a member's certificate. The timeout is short, so that a silent member
    // does not delay the status for long a second time.
    if let Some(leader) = &survey.leader
        && let Ok(found) = connect::client(leader, 1000)?.sessions()
    {
        verdict.warnings.extend(super::sessions::idle_holders(&found.sessions));
    }
    Ok(Report { verdict, survey })
}

fn show(found: &Report, removed: Option<Finding>, as_json: bool) -> Result<()> {
    if as_json {
        return report::json(&serde_json::to_value(found)?);
    }
    let Survey {
        members,
        leader,
        problem,
        cluster_id,
        program,
        ..
    } = &found.survey;
    let names = [
        "address",
        "id",
        "role",
        "state",
        "response",
        "behind",
        "databases",
        "version",
        "tls",
        "storage",
        "checksum",
    ];
    report::table(&names, &members.iter().map(row).collect::<Vec<_>>())?;
    let errors = members
        .iter()
        .filter_map(|it| Some(format!("{}: {}", it.address, it.error.as_ref()?)));
    let mut lines: Vec<String> = errors.collect();
    lines.extend(
        found
            .verdict
            .warnings
            .iter()
            .map(|warning| format!("Warning: {warning}")),
    );
    lines.extend(members.iter().filter_map(|member| {
        let (address, doubt, reason) = (&member.address, verdict::doubt(member)?, &member.doubt()?.reason);
        Some(format!(
            "{address} {doubt}. It may have lost acknowledged writes ({reason}), so it does not vote"
        ))
    }));
    if leader.is_none() && members.iter().any(|member| member.doubt().is_some()) {
        let advice = "start the members that it waits for. If they are lost for good, use dqlitepy recover. If all \
                      run and it keeps waiting for the log of a stand-by or spare, recover from that member's directory";
        lines.push(format!("What to do: {advice}"));
    } else {
        lines.extend(survival::way_back(&found.survey));
    }
    lines.extend(verdict::advice(members));
    let mistakes = findings(members).into_iter().chain(hazards(&found.survey));
    let mistakes = mistakes.filter(|it| it.is_fault).chain(removed);
    lines.extend(mistakes.map(|it| format!("Fault: {it}")));
    lines.extend(backup_summary(members).map(|state| format!("Backup: {state}")));
    lines.extend(program.iter().map(|program| format!("Program: {}", program.describe())));
    let blocked = program.iter().flat_map(super::leases::Program::blocked_hosts);
    lines.extend(blocked.map(|text| format!("{text}. What to do: {}", super::leases::BLOCKED_REMEDY)));
    let file_problem = program.as_ref().and_then(|program| program.file_problem.as_ref());
    lines.extend(file_problem.map(|problem| format!("The program's commits fail: {problem}")));
    if let Some(program) = program.as_ref().filter(|it| !it.unsafe_files.is_empty()) {
        lines.extend(program.unsafe_files.clone());
        lines.push(format!("What to do: {}", dqlitepy_files::UNSAFE_REMEDY));
    }
    lines.extend(program.iter().flat_map(|it| &it.hosts).filter_map(|host| {
        let (address, aside, name) = (&host.address, host.set_aside?, dqlitepy_files::ASIDE);
        let (files, size) = (aside.files, dqlitepy_base::report::size(aside.bytes));
        Some(format!("Files set aside on {address}: {files}, with {size}, in {name}"))
    }));
    lines.extend(members.iter().filter_map(|member| {
        let (used, others) = member.secret_ids().split_first()?;
        let other = others
            .first()
            .map(|id| format!(", and accepts {id}"))
            .unwrap_or_default();
        Some(format!("{} uses the secret {used}{other}", member.address))
    }));
    lines.extend(cluster_id.iter().map(|id| format!("Cluster id: {id}")));
    let lack = if members.iter().any(|it| it.refuses) {
        "No access"
    } else {
        "No leader"
    };
    lines.extend(problem.iter().map(|problem| format!("{lack}: {problem}")));
    lines.iter().for_each(|line| warn(line));
    Ok(())
}

fn row(member: &Member) -> Vec<String> {
    let (answer, storage) = (member.answer.as_ref(), member.storage());
    let state = match answer {
        None if member.refuses => "refuses",
        None => "unreachable",
        _ if member.leader => "leader",
        _ if member.doubt().is_some() => "in doubt",
        _ if storage.is_some_and(|it| it.repairing) => "repairing",
        _ => "reachable",
    };
    let behind = match member.behind {
        _ if member.is_spare() => Some("-".to_owned()),
        Some(0) => Some("0".to_owned()),
        Some(1) => Some("1 entry".to_owned()),
        entries => entries.map(|entries| format!("{entries} entries")),
    };
    let cells = [
        Some(member.address.clone()),
        member.id.map(|id| id.to_string()),
        member.role.map(str::to_owned),
        Some(state.to_owned()),
        answer.map(|it| format!("{:.1} ms", it.response_ms)),
        behind,
        member.databases().map(describe),
        answer.and_then(|it| it.version.clone()),
        answer.and_then(|it| it.tls.clone()),
        storage.map(|it| it.mode.clone() + if it.packed_log { ", packed" } else { "" }),
        // The first digits of a checksum suffice for a comparison by eye.
        storage.map(|it| format!("{:.8} at {}", it.checksum, it.changed_index)),
    ];
    // A node of go-dqlite is reachable, but does not report these values.
    let unknown = if member.reachable { "unknown" } else { "-" };
    cells.map(|cell| cell.unwrap_or_else(|| unknown.to_owned())).into()
}

/// Lists a few databases with their sizes and checksums, or gives the number and total size of many.
fn describe(databases: &[Database]) -> String {
    const FEW: usize = 3;
    let databases: Vec<&Database> = databases.iter().filter(|it| !it.is_internal()).collect();
    if databases.len() > FEW {
        let all = databases.iter().map(|it| it.bytes).sum();
        return format!("{} databases, {}", databases.len(), report::size(all));
    }
    let one = |it: &Database| {
        let checksum = it.checksum.as_ref().map(|sum| format!(" ({sum:.8})"));
        format!(
            "{} {}{}",
            it.label(),
            report::size(it.bytes),
            checksum.unwrap_or_default()
        )
    };
    databases.into_iter().map(one).collect::<Vec<_>>().join(", ")
}
