//! Decides from the members' answers whether a cluster is healthy.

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
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("is unreachable"),
            Self::InDoubt(text) => f.write_str(text),
            Self::OtherCluster(id) => write!(f, "belongs to another cluster, {id}"),
            Self::NoData => f.write_str("has no data"),
            Self::Lags(entries) => write!(f, "has not applied {entries} log entries"),
        }
    }
}

/// Returns what is wrong with the members that `status` has asked; nothing if they are healthy.
pub(super) fn faults(members: &[Value]) -> Vec<String> {
    let leader = members.iter().find(|member| member["leader"] == true);
    let described = |member: &Value| {
        let address = member["address"].as_str().unwrap_or_default();
        Some(format!("{address} {}", member_fault(member, leader)?))
    };
    let mut faults: Vec<String> = members.iter().filter_map(described).collect();
    if leader.is_none() {
        faults.insert(0, "there is no leader".to_owned());
    }
    faults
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

pub(crate) fn member_fault(member: &Value, leader: Option<&Value>) -> Option<Fault> {
    if member["reachable"] != true {
        return Some(Fault::Unreachable);
    }
    // A spare never votes, and catches up when it gets another role.
    if let Some(doubt) = doubt(member).filter(|_| member["role"] != "spare") {
        return Some(Fault::InDoubt(doubt));
    }
    let leader = leader?;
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
}
