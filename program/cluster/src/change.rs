//! The commands that change the members. Each explains the change and asks for confirmation first.

use dqlitepy::{Client, Member, Role, generate_node_id};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Running, confirm, warn};
use dqlitepy_connect::{self as connect, Cluster, Confirm};
use serde_json::json;

/// The present state of the cluster, which every change needs.
pub(super) struct Now {
    client: Client,
    /// The user's list, which may have forwarded ports. The library remembers the other members for it.
    pub(super) addresses: String,
    pub(super) members: Vec<Member>,
    leader: String,
    /// The timeout of the change, which for a new voter includes catching up.
    timeout_ms: u32,
}

impl Now {
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        let addresses = connect::prepare(&cluster.addresses, &cluster.connect)?;
        let client = connect::client(&addresses, cluster.connect.timeout_ms(10))?;
        let members = client.members()?;
        let leader = client.leader()?;
        Ok(Self {
            client,
            addresses,
            members,
            leader,
            timeout_ms: cluster.connect.timeout_ms(60),
        })
    }

    /// Makes the change that the user has agreed to. Ctrl-C ends the wait for it.
    fn change(&self, change: impl FnOnce(&Client) -> dqlitepy::Result<()>) -> Result<()> {
        let _running = Running::client(&self.client);
        self.client.set_timeout(connect::milliseconds(self.timeout_ms))?;
        Ok(change(&self.client)?)
    }

    /// The member with this id or address.
    pub(super) fn find(&self, wanted: &str) -> Result<&Member> {
        let found = self
            .members
            .iter()
            .find(|member| member.address == wanted || member.id.to_string() == wanted);
        found.ok_or_else(|| {
            let known: Vec<String> = self
                .members
                .iter()
                .map(|it| format!("{} at {}", it.id, it.address))
                .collect();
            Failure::new(format!(
                "{wanted} is no member of this cluster; its members are {}",
                known.join(", ")
            ))
        })
    }

    fn voters(&self) -> usize {
        self.members.iter().filter(|member| member.role == Role::Voter).count()
    }

    fn show(&self, cluster: &Cluster) -> Result<i32> {
        let (members, leader) = (self.client.members()?, self.client.leader()?);
        let role = |member: &Member| member.role.name();
        if cluster.json {
            let members = members
                .iter()
                .map(|it| json!({ "id": it.id, "address": it.address, "role": role(it) }));
            report::json(&json!({ "leader": leader, "members": members.collect::<Vec<_>>() }))?;
            return Ok(0);
        }
        let rows = members.iter().map(|member| {
            let leads = if member.address == leader { "leader" } else { "" };
            vec![
                member.address.clone(),
                member.id.to_string(),
                role(member).to_owned(),
                leads.to_owned(),
            ]
        });
        report::table(&["address", "id", "role", "state"], &rows.collect::<Vec<_>>())?;
        Ok(0)
    }
}

/// Describes how many failures a cluster with this number of voters survives.
fn tolerance(voters: usize) -> String {
    match voters {
        0 => "Nobody votes then.".to_owned(),
        1 => "1 member votes then, and nobody can read or write without it.".to_owned(),
        2 => "2 members vote then, and nobody can read or write without both of them.".to_owned(),
        voters => format!("{voters} members vote then, and {} of them may fail.", (voters - 1) / 2),
    }
}

pub fn add(cluster: &Cluster, address: &str, id: Option<u64>, yes: &Confirm) -> Result<i32> {
    let now = Now::new(cluster)?;
    // A node knows its id best; those of go-dqlite do not say it.
    let said = || {
        now.client
            .status(address)
            .ok()
            .and_then(|status| status["id"].as_u64())
            .filter(|id| *id != 0)
    };
    let id = id.or_else(said).map_or_else(|| generate_node_id(address), Ok)?;
    let explanation = format!(
        "Node {id} at {address} becomes a member of the cluster that {} leads, which has {} members now. \
         It gets a copy of all databases and a vote if it answers; else it becomes a spare.",
        now.leader,
        now.members.len()
    );
    confirm(&explanation, yes.yes)?;
    now.change(|client| client.add(id, address))?;
    now.show(cluster)
}

pub fn remove(cluster: &Cluster, member: &str, yes: &Confirm) -> Result<i32> {
    let now = Now::new(cluster)?;
    let member = now.find(member)?;
    let votes = usize::from(member.role == Role::Voter);
    let explanation = format!(
        "Node {} at {} leaves the cluster. {} Stop the node afterwards; to join again it needs an empty data directory.",
        member.id,
        member.address,
        tolerance(now.voters() - votes)
    );
    confirm(&explanation, yes.yes)?;
    now.change(|client| client.remove(member.id))?;
    now.show(cluster)
}

pub fn assign(cluster: &Cluster, member: &str, role: Role, yes: &Confirm) -> Result<i32> {
    let now = Now::new(cluster)?;
    let member = now.find(member)?;
    let (before, after) = (
        usize::from(member.role == Role::Voter),
        usize::from(role == Role::Voter),
    );
    let explanation = format!(
        "Node {} at {} becomes a {}. {} Nodes that manage roles may change it again to reach their own targets.",
        member.id,
        member.address,
        role.name(),
        tolerance(now.voters() - before + after)
    );
    confirm(&explanation, yes.yes)?;
    now.change(|client| client.assign(member.id, role))?;
    now.show(cluster)
}

pub fn transfer(cluster: &Cluster, member: Option<&str>, yes: &Confirm) -> Result<i32> {
    let now = Now::new(cluster)?;
    let member = member.map(|member| now.find(member)).transpose()?;
    let next = member.map_or("Another voter".to_owned(), |it| {
        format!("Node {} at {}", it.id, it.address)
    });
    let explanation = format!(
        "{next} will lead the cluster instead of {}. Transactions that stay open for more than a second may be rolled back.",
        now.leader
    );
    let status = now.client.status(&now.leader).unwrap_or_default();
    let returns = match status["leader_priority"].as_str() {
        Some("preferred") => Some("is a preferred leader, and takes the leadership back from a node that is not"),
        Some("urgent") => {
            Some("has an urgent priority, as the active host does, and takes the leadership back at once")
        }
        _ => None,
    };
    if let Some(returns) = returns {
        warn(&format!("Note: {} {returns}.", now.leader));
    }
    confirm(&explanation, yes.yes)?;
    now.change(|client| client.transfer(member.map(|member| member.id)))?;
    now.show(cluster)
}
