//! Checks that a cluster has really lost its majority before one member continues alone.

use std::time::Instant;

use crate::client::{Conn, Member, Role, ask_unless_absent, has_other_tls, is_in_doubt, members, who_leads};
use crate::error::{Error, Result};
use crate::net::Address;
use crate::node::config::Config;
use crate::node::directory::files::{self, Entry, Join};
use crate::node::directory::inspect::inspect;
use crate::node::directory::target::is_stranger;
use crate::node::survey::Surveyor;

/// The state that another node reports: its leader, its member list, and whether that node may vote.
struct Answer {
    /// The address of the leader that the replying node knows, or empty if it knows none.
    leader: String,
    members: Vec<Member>,
    may_vote: bool,
}

/// Checks that this node, at `address`, may be recovered as the only member. Fails if the directory has no log, or if the other
/// members have a leader or can elect one. Also fails if a member is stalled or has other TLS settings, because that member
/// may be the leader. `former` is the content of info.yaml.
pub(crate) fn check(config: &Config, address: &str, former: Option<&Entry>) -> Result<()> {
    let dir = &config.dir;
    // A node that was added has a log, also before it has heard that it is a member.
    if !dir.exists() || files::load_join(dir)? == Some(Join::Reset) || !files::has_raft_log(dir)? {
        return Err(Error::misuse(format!(
            "{} holds no data of a cluster that could be recovered: choose the member whose log is the newest",
            dir.display()
        )));
    }
    let known = files::load_cluster(dir);
    let mut others: Vec<String> = known.iter().map(|member| member.address.clone()).collect();
    // cluster.yaml can be older than the log, or missing. The start reports a log that cannot be read.
    let in_log = inspect(dir).map(|found| found.members).unwrap_or_default();
    others.extend(in_log.into_iter().map(|member| member.address));
    others.extend(config.cluster.iter().map(ToString::to_string));
    others.retain(|other| other != address);
    others.sort();
    others.dedup();
    check_others(config, &others, former).map_err(|error| error.at("nothing was changed"))
}

fn check_others(config: &Config, others: &[String], former: Option<&Entry>) -> Result<()> {
    let ask = |address: &str| match Address::parse_peer(address, "address") {
        Ok(address) => ask_unless_absent(&address, config.tls.as_deref(), question),
        Err(_) => Ok(None),
    };
    let mut running = Vec::new();
    for other in others {
        // The former address of a container often passes to an unrelated node.
        let is_former = former.is_some_and(|former| former.address == *other);
        let Some(answer) = ask(other)? else {
            if !is_former && has_other_tls(other, config.tls.as_deref()) && !Surveyor::new(config).is_founder(other) {
                return Err(Error::misuse(format!(
                    "a node runs at {other} and may lead the cluster, but cannot be asked with this node's TLS settings. \
                     What to do: if the cluster works, start this node with its present secret or certificates. \
                     Otherwise stop that node, or block its port"
                )));
            }
            continue;
        };
        if is_former && is_stranger(&config.dir, other, config.tls.as_deref()) {
            continue;
        }
        let leader = &answer.leader;
        if ask(leader)?.is_some_and(|named| named.leader == *leader) {
            // The lost members may have founded that leader's cluster, whose users would not notice a second cluster.
            if is_stranger(&config.dir, leader, config.tls.as_deref()) {
                return Err(Error::misuse(format!(
                    "the node at the member's address {other} still has a leader, {leader}, which belongs to another cluster than \
                     that of the data directory. What to do: check that you have named the right directory, and stop that node"
                )));
            }
            return Err(Error::misuse(format!(
                "the cluster still has a leader, {leader}, which this node finds when it is started"
            )));
        }
        running.push((other, answer));
    }
    // No time limit can replace this check: an election may take several rounds.
    let votes = |voter: &&Member| running.iter().any(|(at, it)| **at == voter.address && it.may_vote);
    for (_, answer) in &running {
        let voters = answer.members.iter().filter(|member| member.role == Role::Voter);
        let able: Vec<&str> = voters.clone().filter(votes).map(|it| it.address.as_str()).collect();
        if able.len() * 2 > voters.count() {
            return Err(Error::misuse(format!(
                "a majority of the voters runs ({}), and can elect a leader. If it does not, stop these nodes first",
                able.join(", ")
            )));
        }
    }
    Ok(())
}

fn question(conn: &mut Conn, deadline: Instant) -> Result<Answer> {
    let (_, leader) = who_leads(conn, deadline)?;
    let members = members(conn, deadline)?;
    // A node that has lost its data knows no members. Some nodes refuse the question about doubt, and have none.
    let may_vote = !members.is_empty() && !is_in_doubt(conn, deadline).unwrap_or(false);
    Ok(Answer {
        leader,
        members,
        may_vote,
    })
}
