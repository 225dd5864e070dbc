//! Decides from the members' answers whether a cluster is healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value;

/// A member of a busy cluster always lacks a few log entries.
const TOLERATED_LAG: u64 = 100;

/// What is wrong with one member. Its text follows the member's address.
pub(crate) enum Fault {
    Unreachable,
    /// Holds the text of `doubt`.
    InDoubt(String),
    /// Holds that cluster's id.
    OtherCluster(String),
    NoData,
    /// Holds the number of log entries that it has not applied.
    Lags(u64),
    /// Its databases are being replaced by another member's.
    Repairing,
    /// Holds the number of its pages that no member has replaced.
    Damaged(u64),
    /// Holds the address of a member with other data and the names of the databases that differ, if the answers show them.
    Differs(Option<(String, Vec<String>)>),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("is unreachable"),
            Self::InDoubt(text) => f.write_str(text),
            Self::OtherCluster(id) => write!(f, "belongs to another cluster, {id}"),
            Self::NoData => f.write_str("has no data"),
            Self::Lags(entries) => write!(f, "has not applied {entries} log entries"),
            Self::Repairing => f.write_str("does not serve while its databases are being repaired"),
            Self::Damaged(1) => f.write_str("has a damaged page"),
            Self::Damaged(pages) => write!(f, "has {pages} damaged pages"),
            Self::Differs(None) => f.write_str("has other data than another member"),
            Self::Differs(Some((other, names))) if names.is_empty() => write!(f, "has other data than {other}"),
            Self::Differs(Some((other, names))) => write!(f, "has other data than {other} in {}", names.join(", ")),
        }
    }
}

impl Fault {
    /// Returns what to do, with commands between backticks.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::Unreachable => {
                "Start it, or check its host and the network. If it is gone for good, use `dqlitepy remove CLUSTER MEMBER`."
            }
            Self::InDoubt(_) => "It may have lost writes, so it does not vote. Start the members that it waits for.",
            Self::OtherCluster(_) => "Start the node that has the wrong data with an empty data directory.",
            Self::NoData | Self::Lags(_) => {
                "It catches up by itself. If this lasts, check its log, its disk and the network."
            }
            Self::Repairing => {
                "Keep the other members running until it has their pages. Check its memory and its disk."
            }
            Self::Damaged(_) => {
                "Start the other members, which supply good copies. A node that is alone needs a restart in memory mode, and a \
                 backup in file mode. Check its memory and its disk."
            }
            Self::Differs(_) => {
                "A member that differs from the majority repairs itself, so start all members. Without a majority, find the \
                 member with the wrong data, and start it with an empty data directory (docs/operating/faults.md)."
            }
        }
    }
}

/// Returns what is wrong with the members that `status` has asked; nothing if they are healthy.
pub(super) fn faults(members: &[Value]) -> Vec<String> {
    let leader = members.iter().find(|member| member["leader"] == true);
    let described = |member: &Value| {
        let address = member["address"].as_str().unwrap_or_default();
        Some(format!("{address} {}", member_fault(member, members)?))
    };
    let mut faults: Vec<String> = members.iter().filter_map(described).collect();
    if leader.is_none() {
        faults.insert(0, "there is no leader".to_owned());
    }
    faults
}

/// Returns a line for each member with damaged or differing data, and then what to do.
pub(super) fn data_advice(members: &[Value]) -> Vec<String> {
    let (mut lines, mut remedies) = (Vec::new(), BTreeSet::new());
    for member in members {
        if let Some(fault) = data_fault(member, members) {
            lines.push(format!("{} {fault}", member["address"].as_str().unwrap_or_default()));
            remedies.insert(fault.remedy());
        }
    }
    lines.extend(remedies.iter().map(|remedy| format!("What to do: {remedy}")));
    lines
}

/// Returns risks that are no faults, because the operator may have chosen them.
pub(super) fn warnings(members: &[Value]) -> Vec<String> {
    let warn = |address| {
        format!(
            "of {} members, only {address} holds the databases. What to do: start the other members, and let them be voters or \
             stand-bys (serve --voters, --standbys)",
            members.len()
        )
    };
    only_copy(members).map(warn).into_iter().collect()
}

/// Returns the leader's address if none of the other members holds the databases.
pub(crate) fn only_copy(members: &[Value]) -> Option<&str> {
    let has_copy = |member: &&Value| member["role"] != "spare" && member["applied_index"] != 0;
    match members.iter().filter(has_copy).collect::<Vec<_>>()[..] {
        [only] if members.len() > 1 && only["leader"] == true => only["address"].as_str(),
        _ => None,
    }
}

/// Says what a member in doubt waits for. Returns None for other members.
pub(super) fn doubt(member: &Value) -> Option<String> {
    let doubt = member["doubt"].as_object()?;
    let addresses = doubt.get("members")?.as_array()?.iter().filter_map(Value::as_str);
    let addresses: Vec<&str> = addresses.collect();
    let awaited = match doubt.get("waits_for")?.as_str() {
        _ if addresses.is_empty() => "a leader".to_owned(),
        Some("answers") => format!("an answer from {}", addresses.join(" and ")),
        _ => format!("the log of {}", addresses.join(" or ")),
    };
    Some(format!("is in doubt and waits for {awaited}"))
}

fn data_fault(member: &Value, members: &[Value]) -> Option<Fault> {
    let storage = &member["storage"];
    if storage["repairing"] == true {
        return Some(Fault::Repairing);
    }
    if let Some(pages) = storage["unrepaired_pages"].as_u64().filter(|pages| *pages > 0) {
        return Some(Fault::Damaged(pages));
    }
    let other = members.iter().find(|other| contradicts(member, other)).map(|other| {
        let address = other["address"].as_str().unwrap_or_default();
        (address.to_owned(), differing_databases(member, other))
    });
    (other.is_some() || storage["differs"] == true).then_some(Fault::Differs(other))
}

/// Returns true if two members of one cluster have different checksums after the same log entry.
fn contradicts(one: &Value, other: &Value) -> bool {
    let serves = |member: &Value| member["role"] != "spare" && member["storage"]["repairing"] == false;
    let same = |name: &str| one["storage"][name] == other["storage"][name];
    serves(one)
        && serves(other)
        && one["cluster_id"] == other["cluster_id"]
        && same("changed_index")
        && !same("checksum")
}

/// Returns the first few names of the databases that both members have with different checksums.
fn differing_databases(one: &Value, other: &Value) -> Vec<String> {
    const FEW: usize = 5;
    fn checksums(member: &Value) -> BTreeMap<&str, &str> {
        let databases = member["databases"].as_array().into_iter().flatten();
        databases
            .filter_map(|it| it["name"].as_str().zip(it["checksum"].as_str()))
            .collect()
    }
    let theirs = checksums(other);
    let differing = checksums(one)
        .into_iter()
        .filter(|(name, sum)| theirs.get(name).is_some_and(|it| it != sum));
    differing.take(FEW).map(|(name, _)| name.to_owned()).collect()
}

/// Returns the most important fault of one of `members`.
pub(crate) fn member_fault(member: &Value, members: &[Value]) -> Option<Fault> {
    if member["reachable"] != true {
        return Some(Fault::Unreachable);
    }
    // A spare never votes, and catches up when it gets another role.
    if let Some(doubt) = doubt(member).filter(|_| member["role"] != "spare") {
        return Some(Fault::InDoubt(doubt));
    }
    if let Some(fault) = data_fault(member, members) {
        return Some(fault);
    }
    let leader = members.iter().find(|member| member["leader"] == true)?;
    if let (Some(its), Some(ours)) = (member["cluster_id"].as_str(), leader["cluster_id"].as_str())
        && its != ours
    {
        return Some(Fault::OtherCluster(its.to_owned()));
    }
    let lag = leader["applied_index"]
        .as_u64()?
        .saturating_sub(member["applied_index"].as_u64()?);
    match member["role"].as_str() {
        Some("spare") => None,
        _ if member["applied_index"] == 0 => Some(Fault::NoData),
        _ => (lag > TOLERATED_LAG).then_some(Fault::Lags(lag)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_that_lag_or_belong_elsewhere_are_faults() {
        let member = |address: &str, role: &str, applied: u64, cluster: &str| {
            json!({ "address": address, "role": role, "reachable": true, "leader": address == "a",
                    "applied_index": applied, "cluster_id": cluster })
        };
        let members = [
            member("a", "voter", 500, "x"),
            member("b", "voter", 450, "x"),
            member("c", "spare", 0, "x"),
            member("d", "voter", 1, "x"),
            member("e", "voter", 500, "y"),
        ];
        assert!(faults(&members[..3]).is_empty());
        let expected = ["d has not applied 499 log entries", "e belongs to another cluster, y"];
        assert_eq!(faults(&members), expected);
        assert_eq!(faults(&members[1..3]), ["there is no leader"]);
    }

    #[test]
    fn checksums_are_compared_after_the_same_entry() {
        let member = |address: &str, changed: u64, checksum: &str| {
            json!({ "address": address, "role": "voter", "reachable": true, "leader": address == "a", "applied_index": 9,
                    "databases": [{ "name": "one.db", "checksum": "0" }, { "name": "two.db", "checksum": checksum }],
                    "storage": { "changed_index": changed, "checksum": checksum, "repairing": false } })
        };
        let mut members = [member("a", 9, "1"), member("b", 8, "2"), member("c", 9, "3")];
        assert!(faults(&members[..2]).is_empty());
        let expected = ["a has other data than c in two.db", "c has other data than a in two.db"];
        assert_eq!(faults(&members), expected);

        members[0]["storage"]["differs"] = true.into();
        members[1]["storage"]["unrepaired_pages"] = 2.into();
        members[2]["storage"]["repairing"] = true.into();
        let expected = [
            "a has other data than another member",
            "b has 2 damaged pages",
            "c does not serve while its databases are being repaired",
        ];
        assert_eq!(faults(&members), expected);
    }
}
