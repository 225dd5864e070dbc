//! Checks that a cluster has really lost its majority before one member continues alone.

use std::thread;
use std::time::{Duration, Instant};

use crate::client::{Role, ask_unless_absent, who_leads};
use crate::error::{Error, Result};
use crate::net::Address;
use crate::node::config::Config;
use crate::node::directory::files::{self, Entry, Join};

/// How long a running majority gets to elect a leader. An election takes up to 6 s.
const ELECTION: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(200);

/// Fails if the directory has no log, if the other members have a leader, or if one of them is stalled and so may be that leader.
/// `address` is this node's.
pub(crate) fn check(config: &Config, address: &str) -> Result<()> {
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
    others.extend(config.cluster.iter().map(ToString::to_string));
    others.retain(|other| other != address);
    others.sort();
    others.dedup();
    let voters: Vec<&Entry> = known.iter().filter(|it| it.role == u64::from(Role::Voter)).collect();
    let deadline = Instant::now() + ELECTION;
    loop {
        let running = running_without_leader(config, &others).map_err(|error| error.at("nothing was changed"))?;
        let votes = voters.iter().filter(|voter| running.contains(&&voter.address)).count();
        if votes * 2 <= voters.len() || Instant::now() >= deadline {
            return Ok(());
        }
        thread::sleep(PAUSE);
    }
}

/// Returns the addresses at which a node answers. Fails if one of them names a leader that confirms it.
fn running_without_leader<'a>(config: &Config, others: &'a [String]) -> Result<Vec<&'a String>> {
    let named_by = |address: &str| match Address::parse_peer(address, "address") {
        Ok(address) => ask_unless_absent(&address, config.tls.as_deref(), who_leads),
        Err(_) => Ok(None),
    };
    let mut running = Vec::new();
    for other in others {
        let Some((_, leader)) = named_by(other)? else { continue };
        if named_by(&leader)?.is_some_and(|(_, itself)| itself == leader) {
            return Err(Error::misuse(format!(
                "the cluster still has a leader, {leader}, which this node finds when it is started"
            )));
        }
        running.push(other);
    }
    Ok(running)
}
