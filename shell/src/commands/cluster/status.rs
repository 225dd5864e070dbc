//! Implements `dqlitepy status`, which asks each member for its state.

use std::io::{self, IsTerminal};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use dqlitepy::{Client, Role};
use serde_json::{Value, json};

use super::verdict;
use crate::connect::{self, Cluster};
use crate::failure::{Failure, Result};
use crate::output::for_terminal;
use crate::report;
use crate::terminal::{Running, is_interrupted};

/// A member that does not answer within this time counts as unreachable.
const PATIENCE_MS: u32 = 3000;

#[derive(Args, Debug)]
pub(crate) struct Status {
    #[command(flatten)]
    cluster: Cluster,
    /// Show it anew every so many seconds
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2")]
    watch: Option<u32>,
    /// Exit with 1 if a member is unreachable, lags, is in doubt, belongs to another cluster, or has damaged or differing data
    #[arg(long, conflicts_with = "watch")]
    check: bool,
}

/// A node to ask. Without a leader only its address is known.
struct Member {
    id: Option<u64>,
    address: String,
    role: Option<Role>,
}

impl From<dqlitepy::Member> for Member {
    fn from(member: dqlitepy::Member) -> Self {
        Self {
            id: Some(member.id),
            address: member.address,
            role: Some(member.role),
        }
    }
}

pub(crate) fn status(options: Status) -> Result<i32> {
    let Status { cluster, watch, check } = options;
    let addresses = connect::prepare(&cluster.addresses, &cluster.connect)?;
    let client = connect::client(&addresses, cluster.connect.timeout_ms(10))?;
    let _running = Running::client(&client);
    loop {
        let found = match look(&client, &addresses) {
            Err(failure) if watch.is_some() && failure.is_interrupt() => return Ok(0),
            found => found?,
        };
        if watch.is_some() && io::stdout().is_terminal() && !cluster.json {
            // Moves the cursor to the upper left corner and clears the screen.
            report::text("\x1b[H\x1b[J")?;
        }
        show(&found, cluster.json)?;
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

fn exit_code(found: &Value, check: bool) -> i32 {
    if found["leader"].is_null() {
        return 3;
    }
    let faults = found["faults"].as_array().into_iter().flatten().filter(|_| check);
    let faults: Vec<&str> = faults.filter_map(Value::as_str).collect();
    if faults.is_empty() {
        return 0;
    }
    eprintln!("The cluster is not healthy: {}", for_terminal(&faults.join("; ")));
    1
}

/// Asks the leader for the members, and each member for its state. Without a leader it asks the given addresses.
pub(crate) fn look(client: &Client, addresses: &str) -> Result<Value> {
    let listed = client.members().and_then(|members| Ok((members, client.leader()?)));
    let (members, leader, problem) = match listed.map_err(Failure::from) {
        Ok((members, leader)) => (members.into_iter().map(Member::from).collect(), Some(leader), None),
        Err(failure) if failure.is_interrupt() => return Err(failure),
        Err(failure) => (given(addresses), None, Some(failure.message)),
    };
    // The leader is asked first, so that entries written meanwhile do not count as a lag of the others.
    let (first, others): (Vec<&Member>, Vec<&Member>) = members
        .iter()
        .partition(|member| Some(&member.address) == leader.as_ref());
    let mut found: Vec<Value> = first.into_iter().map(ask).collect();
    found.extend(thread::scope(|scope| {
        let asked: Vec<_> = others.into_iter().map(|member| scope.spawn(|| ask(member))).collect();
        asked
            .into_iter()
            .filter_map(|answer| answer.join().ok())
            .collect::<Vec<_>>()
    }));
    let newest = found
        .first()
        .filter(|_| leader.is_some())
        .and_then(|leader| leader["last_index"].as_u64());
    for member in &mut found {
        let behind = newest
            .zip(member["last_index"].as_u64())
            .map(|(newest, last)| newest.saturating_sub(last));
        member["behind"] = behind.into();
        member["leader"] = (Some(&member["address"]) == leader.as_deref().map(Value::from).as_ref()).into();
    }
    let its_leader = found.iter().find(|member| member["leader"] == true);
    let faults = verdict::faults(&found);
    Ok(json!({
        "leader": leader,
        "problem": problem,
        "warnings": verdict::warnings(&found),
        "cluster_id": its_leader.map(|leader| &leader["cluster_id"]),
        "healthy": faults.is_empty(),
        "faults": faults,
        "members": found,
    }))
}

fn given(addresses: &str) -> Vec<Member> {
    let addresses = addresses
        .split(',')
        .map(str::trim)
        .filter(|address| !address.is_empty() && !address.starts_with("cluster_id="));
    let member = |address: &str| Member {
        id: None,
        address: address.to_owned(),
        role: None,
    };
    addresses.map(member).collect()
}

fn ask(member: &Member) -> Value {
    let began = Instant::now();
    let answer = connect::client(&member.address, PATIENCE_MS).and_then(|client| Ok(client.status(&member.address)?));
    let elapsed = began.elapsed().as_secs_f64() * 1000.0;
    let mut described = json!({
        "id": member.id,
        "address": member.address,
        "role": member.role.map(Role::name),
        "reachable": answer.is_ok(),
    });
    match answer {
        Err(Failure { message, .. }) => described["error"] = message.into(),
        Ok(answer) => {
            described["response_ms"] = ((elapsed * 100.0).round() / 100.0).into();
            for name in [
                "last_index",
                "databases",
                "version",
                "failure_domain",
                "weight",
                "applied_index",
                "cluster_id",
                "tls",
                "certificate_expiry",
                "doubt",
                "storage",
            ] {
                described[name] = answer[name].clone();
            }
            if described["id"].is_null() {
                described["id"] = answer["id"].clone();
            }
        }
    }
    described
}

fn show(found: &Value, as_json: bool) -> Result<()> {
    if as_json {
        return report::json(found);
    }
    let members = found["members"].as_array().map_or(&[][..], Vec::as_slice);
    let rows: Vec<Vec<String>> = members.iter().map(row).collect();
    report::table(
        &[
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
        ],
        &rows,
    )?;
    for member in members.iter().filter(|member| member["reachable"] == false) {
        let reason = member["error"].as_str().unwrap_or_default();
        eprintln!(
            "{}: {}",
            member["address"].as_str().unwrap_or_default(),
            for_terminal(reason)
        );
    }
    for warning in found["warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
    {
        eprintln!("Warning: {}", for_terminal(warning));
    }
    for member in members {
        if let Some(doubt) = verdict::doubt(member) {
            let (address, reason) = (member["address"].as_str(), member["doubt"]["reason"].as_str());
            let line = format!(
                "{} {doubt}. It may have lost acknowledged writes ({}), so it does not vote",
                address.unwrap_or_default(),
                reason.unwrap_or_default()
            );
            eprintln!("{}", for_terminal(&line));
        }
    }
    if found["leader"].is_null() && members.iter().any(|member| !member["doubt"].is_null()) {
        eprintln!("What to do: start the members that it waits for. If they are lost for good, use dqlitepy recover");
    }
    for line in verdict::data_advice(members) {
        eprintln!("{}", for_terminal(&line));
    }
    if let Some(id) = found["cluster_id"].as_str() {
        eprintln!("Cluster id: {}", for_terminal(id));
    }
    if let Some(problem) = found["problem"].as_str() {
        eprintln!("No leader: {}", for_terminal(problem));
    }
    Ok(())
}

fn row(member: &Value) -> Vec<String> {
    let reachable = member["reachable"] == true;
    // Nodes of go-dqlite, and of this library before 0.2.0, answer without saying this.
    let unknown = if reachable { "unknown" } else { "-" };
    let state = match (reachable, member["leader"] == true) {
        (true, true) => "leader",
        (true, false) if !member["doubt"].is_null() => "in doubt",
        (true, false) if member["storage"]["repairing"] == true => "repairing",
        (true, false) => "reachable",
        (false, _) => "unreachable",
    };
    let databases = member["databases"].as_array().map(|databases| describe(databases));
    let behind = member["behind"].as_u64().map(|entries| match entries {
        0 => "0".to_owned(),
        1 => "1 entry".to_owned(),
        entries => format!("{entries} entries"),
    });
    let behind = behind
        .filter(|_| member["role"] != "spare")
        .or((member["role"] == "spare").then(|| "-".to_owned()));
    let storage = &member["storage"];
    let known = |text: Option<String>| text.unwrap_or_else(|| unknown.to_owned());
    vec![
        known(member["address"].as_str().map(str::to_owned)),
        known(member["id"].as_u64().map(|id| id.to_string())),
        known(member["role"].as_str().map(str::to_owned)),
        state.to_owned(),
        member["response_ms"]
            .as_f64()
            .map_or("-".to_owned(), |ms| format!("{ms:.1} ms")),
        known(behind),
        known(databases),
        known(member["version"].as_str().map(str::to_owned)),
        known(member["tls"].as_str().map(str::to_owned)),
        known(storage["mode"].as_str().map(str::to_owned)),
        known(short_checksum(storage).map(|sum| format!("{sum} at {}", storage["changed_index"]))),
    ]
}

/// Returns the first digits of a checksum, which suffice for a comparison by eye.
fn short_checksum(of: &Value) -> Option<&str> {
    of["checksum"].as_str()?.get(..8)
}

/// Lists a few databases with their sizes and checksums, or gives the number and total size of many.
fn describe(databases: &[Value]) -> String {
    const FEW: usize = 3;
    let bytes = |database: &Value| database["bytes"].as_u64().unwrap_or(0);
    if databases.len() > FEW {
        let all = databases.iter().map(bytes).sum();
        return format!("{} databases, {}", databases.len(), report::size(all));
    }
    let one = |database: &Value| {
        let name = database["name"].as_str().unwrap_or_default();
        let checksum = short_checksum(database).map(|sum| format!(" ({sum})"));
        format!(
            "{name} {}{}",
            report::size(bytes(database)),
            checksum.unwrap_or_default()
        )
    };
    databases.iter().map(one).collect::<Vec<_>>().join(", ")
}
