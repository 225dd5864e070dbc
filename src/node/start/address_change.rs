//! Handles a node that starts at a different address than its data directory records, as after a new DHCP lease or in a new
//! container.
//!
//! A node that is its cluster's only member writes the new address into its own log. In a larger cluster, the old address is in
//! every member's log, so the leader must replace it. The leader does so only at the operator's request, because the directory
//! may have been copied from a node that is still running.
//!
//! The leader removes the member, adds it again as a non-voter, and promotes it once it has the whole log. This is safe even if
//! the directory is an outdated copy, because the node cannot vote until it has caught up. go-dqlite's leaders support all these
//! steps.

use crate::client::{Client, Expected, Member, ask_unless_absent, members};
use crate::error::{Error, Kind, Result};
use crate::net::Address;
use crate::node::config::{Config, Goal};
use crate::node::directory::cluster_identity::ClusterIdentity;
use crate::node::directory::files::{self, Entry, Join};
use crate::node::directory::inspect::inspect;
use crate::node::directory::target;
use crate::node::start::Plan;

/// Returns the node's stored entry (id, address and role) if the node now starts at a different address. `known` is the content
/// of info.yaml, and `me` is the node as it starts now.
pub(crate) fn former(config: &Config, me: &Entry, known: Option<&Entry>) -> Option<Entry> {
    let moved = |entry: &&Entry| entry.id == me.id && entry.address != me.address;
    if let Some(known) = known.filter(moved) {
        return Some(known.clone());
    }
    // info.yaml is written before the log, and cluster.yaml after it: a change that was interrupted is made again.
    files::load_only_member(&config.dir).filter(|only| moved(&only))
}

/// Decides how to start a node whose address has changed. Returns None if the node has no log and no membership to update; a
/// normal start then suffices. With `Goal::ChangeAddress`, this function may also ask the leader to remove the old address.
pub(crate) fn plan(config: &Config, me: &Entry, former: &Entry) -> Result<Option<Plan>> {
    let dir = &config.dir;
    files::check_unlocked(dir)?;
    let has_log = files::has_raft_log(dir)?;
    let waits_to_join = files::load_join(dir)?.is_some();
    // go-dqlite's first cluster.yaml has no ids.
    let is_other = |member: &Entry| member.id != me.id && member.address != former.address;
    let knows_others = files::load_cluster(dir).iter().any(is_other);
    if !has_log && config.goal != Goal::ChangeAddress && (waits_to_join || !knows_others) {
        return Ok(None);
    }
    let in_log = if has_log { inspect(dir)?.members } else { Vec::new() };
    // Clones of one directory share the node's id, so a list with that id proves nothing. `belonging` decides which continues.
    let is_checked_later = config.goal == Goal::Serve && ClusterIdentity::load(dir).is_alone();
    if let [only] = in_log.as_slice()
        && only.id == me.id
        // A damaged log may have lost the others.
        && !knows_others
        && (is_checked_later || !is_listed_elsewhere(config, me)?)
    {
        check_gone(config, former)?;
        return Ok(Some(Plan::Recover));
    }
    if config.goal == Goal::ChangeAddress {
        return replace_in_cluster(config, me).map(Some);
    }
    Err(Error::invalid(format!(
        "data_dir {} belongs to node {} at {}, a member of a cluster, which knows it by that address. If the address has \
         changed to {}, run `dqlitepy move` once (API: dqlitepy_node_change_address in place of the start); \
         else start the node at {}",
        dir.display(),
        me.id,
        former.address,
        me.address,
        former.address
    )))
}

/// Asks the other nodes in the configured address list for their member lists. Returns true if a list contains this node. Fails
/// if a list has several members but not this node, because starting this node would then create a separate cluster.
fn is_listed_elsewhere(config: &Config, me: &Entry) -> Result<bool> {
    let others = config.cluster.iter().filter(|listed| listed.to_string() != me.address);
    for other in others {
        let theirs = ask_unless_absent(other, config.tls.as_deref(), members)
            .map_err(|error| error.at("cannot tell whether this node is the only member of its cluster"))?
            .unwrap_or_default();
        if theirs.iter().any(|member| member.id == me.id) {
            return Ok(true);
        }
        if theirs.len() > 1 {
            return Err(Error::misuse(format!(
                "data_dir {} holds data of a cluster whose only member is this node, and {other}, which is in its cluster \
                 list, belongs to another cluster ({}). To join that one, start with an empty data directory",
                config.dir.display(),
                list(&theirs)
            )));
        }
    }
    Ok(false)
}

/// Asks the leader to remove this member's old address. Also prepares the directory so that the node rejoins at its new address.
fn replace_in_cluster(config: &Config, me: &Entry) -> Result<Plan> {
    let (dir, doing) = (
        &config.dir,
        format!("changing the address of node {} to {}", me.id, me.address),
    );
    let mut client = Client::new(others(config, me)?)
        .pinned(config.options.cluster_id)
        .secured(config.tls.clone());
    client.connector = client.connector.expecting(Expected::Fixed(target::membership(dir)));
    let members = client.cluster().map_err(|error| {
        let error = error.at(&doing);
        match error.kind() {
            Kind::NoLeader => error.with(
                "without a leader nothing was changed. If a majority of the members is lost for good, or has other addresses \
                 too, one of them has to go on alone: see `dqlitepy recover` (API: dqlitepy_node_recover)",
            ),
            _ => error,
        }
    })?;
    let began = files::load_join(dir)?.is_some();
    match members.iter().find(|member| member.id == me.id) {
        Some(listed) if listed.address != me.address => {
            let listed = Entry {
                id: listed.id,
                address: listed.address.clone(),
                role: 0,
            };
            check_gone(config, &listed)?;
            // With this file, a node that is no member any more asks to be added again.
            files::store_join(dir, Join::Pending)?;
            client.remove(me.id).map_err(|error| {
                if error.kind() != Kind::Unknown && !began {
                    // The next start finds it as superfluous as this one.
                    let _ = files::remove_join(dir);
                }
                error.at(&doing)
            })?;
        }
        Some(_) => files::store_join(dir, Join::Pending)?,
        None if began => {}
        None => {
            return Err(Error::misuse(format!(
                "{doing}: it is no member of that cluster any more ({}); to join it anew, start with an empty data directory",
                list(&members)
            )));
        }
    }
    let others = members.iter().filter(|member| member.id != me.id);
    files::store_cluster(dir, &others.map(files::entry).collect::<Vec<_>>())?;
    Ok(Plan::Join)
}

/// Returns the other members' addresses from cluster.yaml and the configured cluster list. Fails if there are none.
fn others(config: &Config, me: &Entry) -> Result<Vec<Address>> {
    let known = files::load_cluster(&config.dir).into_iter();
    let known = known
        .filter(|member| member.id != me.id)
        .filter_map(|member| Address::parse_peer(&member.address, "address").ok());
    let mut others: Vec<Address> = known.collect();
    let listed = config.cluster.iter().filter(|listed| listed.to_string() != me.address);
    others.extend(listed.cloned());
    if others.is_empty() {
        return Err(Error::misuse(format!(
            "node {} knows no other member that could change its address; name one in its cluster list",
            me.id
        )));
    }
    Ok(others)
}

/// Fails if the node is still running at its former address. Also fails if that cannot be ruled out.
fn check_gone(config: &Config, former: &Entry) -> Result<()> {
    let Ok(address) = Address::parse_peer(&former.address, "address") else {
        return Ok(());
    };
    let listed = ask_unless_absent(&address, config.tls.as_deref(), members)
        .map_err(|error| error.at(format!("node {} may still run at its former address", former.id)))?;
    let is_former = |member: &Member| (member.id, &member.address) == (former.id, &former.address);
    if !listed.iter().flatten().any(is_former)
        || target::is_stranger(&config.dir, &former.address, config.tls.as_deref())
    {
        return Ok(());
    }
    Err(Error::misuse(format!(
        "node {} still runs at {}, and this data directory is a copy of its. Stop that node first, or start this one with \
         an id of its own and an empty data directory",
        former.id, former.address
    )))
}

fn list(members: &[Member]) -> String {
    let all: Vec<String> = members
        .iter()
        .map(|member| format!("{} at {}", member.id, member.address))
        .collect();
    all.join(", ")
}
