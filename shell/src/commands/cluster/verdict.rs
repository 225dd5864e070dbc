//! Decides from the members' answers whether a cluster is healthy.

use serde_json::Value;

/// A member of a busy cluster always lacks a few log entries.
const TOLERATED_LAG: u64 = 100;

/// Returns what is wrong with the members that `status` has asked; nothing if they are healthy.
pub(super) fn faults(members: &[Value]) -> Vec<String> {
    let leader = members.iter().find(|member| member["leader"] == true);
    let described = |member: &Value| {
        let address = member["address"].as_str().unwrap_or_default();
        Some(format!("{address} {}", fault(member, leader)?))
    };
    let mut faults: Vec<String> = members.iter().filter_map(described).collect();
    if leader.is_none() {
        faults.insert(0, "there is no leader".to_owned());
    }
    faults
}

/// Returns risks that are no faults, because the operator may have chosen them.
pub(super) fn warnings(members: &[Value]) -> Vec<String> {
    let has_copy = |member: &&Value| member["role"] != "spare" && member["applied_index"] != 0;
    match members.iter().filter(has_copy).collect::<Vec<_>>()[..] {
        [only] if members.len() > 1 && only["leader"] == true => vec![format!(
            "of {} members, only {} holds the databases. What to do: start the other members, and let them be voters or \
             stand-bys (serve --voters, --standbys)",
            members.len(),
            only["address"].as_str().unwrap_or_default()
        )],
        _ => Vec::new(),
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

fn fault(member: &Value, leader: Option<&Value>) -> Option<String> {
    if member["reachable"] != true {
        return Some("is unreachable".to_owned());
    }
    // A spare never votes, and catches up when it gets another role.
    if let Some(doubt) = doubt(member).filter(|_| member["role"] != "spare") {
        return Some(doubt);
    }
    let leader = leader?;
    if let (Some(its), Some(ours)) = (member["cluster_id"].as_str(), leader["cluster_id"].as_str())
        && its != ours
    {
        return Some(format!("belongs to another cluster, {its}"));
    }
    let lag = leader["applied_index"]
        .as_u64()?
        .saturating_sub(member["applied_index"].as_u64()?);
    match member["role"].as_str() {
        Some("spare") => None,
        _ if member["applied_index"] == 0 => Some("has no data".to_owned()),
        _ => (lag > TOLERATED_LAG).then(|| format!("has not applied {lag} log entries")),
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
