//! Decides whether a starting node creates a new cluster, joins an existing one, or continues with the data on its disk.

use crate::belonging::Bootstrap;
use crate::client::Role;
use crate::error::{Error, Result};
use crate::node::config::Config;
use crate::node::config::Goal;
use crate::node::directory::cluster_identity::ClusterIdentity;
use crate::node::directory::doubt;
use crate::node::directory::files::{self, Entry, Join};
use crate::node::start::Plan;
use crate::node::start::address_change;
use crate::node::start::founding;
use crate::node::start::recovery;

impl Plan {
    pub(crate) fn joins(self) -> bool {
        matches!(self, Self::Join | Self::Reset)
    }

    /// Decides how the node starts, based on its data directory. If the directory is empty, also asks the other nodes whether a
    /// cluster exists. `known` is the content of info.yaml. This function has no side effects, unless the node's address differs
    /// from the one in `known`.
    pub(crate) fn make(config: &Config, me: &Entry, known: Option<&Entry>) -> Result<Self> {
        let address = me.address.as_str();
        if config.goal == Goal::Recover {
            return recovery::check(config, address, known).map(|()| Self::Recover);
        }
        if let Some(former) = address_change::former(config, me, known)
            && let Some(plan) = address_change::plan(config, me, &former)?
        {
            return Ok(plan);
        }
        if !config.dir.exists() {
            return founding::decide(config, address);
        }
        match files::load_join(&config.dir)? {
            Some(Join::Reset) => return Ok(Self::Reset),
            // The node has not asked any cluster to add it yet, and may still found a cluster.
            Some(Join::New) => return founding::decide(config, address),
            Some(Join::Pending) => return Ok(Self::Join),
            None => {}
        }
        // Without a log, a node that knows other members is a spare of theirs, to which raft may never have said a word; any
        // other one was founding when it ended.
        let members = files::load_cluster(&config.dir);
        let is_me = |member: &Entry| member.address == address || member.id == me.id;
        let is_spare = |member: &Entry| is_me(member) && member.role == u64::from(Role::Spare);
        // A repair may have set all of raft's files aside.
        let is_in_doubt = doubt::read(&config.dir).is_some();
        let heard = members.iter().any(is_spare) || is_in_doubt || files::has_raft_state(&config.dir)?;
        if (members.len() > 1 && heard) || files::has_raft_log(&config.dir)? {
            return Ok(Self::Restart);
        }
        let plan = founding::decide(config, address)?;
        // Founding writes both files first, so this is a spare that has lost the list of its cluster.
        if plan == Self::Bootstrap && members.is_empty() && files::load_info(&config.dir)?.is_some() {
            return Err(Error::internal(format!(
                "a node was here before (info.yaml), and cluster.yaml, which says of what cluster, is missing or damaged in \
                 {}; it does not found another one. Start it with a cluster list of other members, or with an empty directory",
                config.dir.display()
            )));
        }
        // Its log is gone, and the others are still there, although nobody named them now.
        let knows_others = members.iter().any(|member| !is_me(member));
        let names_others = config.cluster.iter().any(|member| member.to_string() != address);
        if plan == Self::Bootstrap && knows_others && !names_others && config.options.bootstrap != Bootstrap::Force {
            return Ok(Self::Join);
        }
        Ok(plan)
    }
}

/// Fails if the configuration requires a specific cluster id, but the existing data in the data directory has another id or none.
pub(crate) fn check_pinned(config: &Config, plan: Plan) -> Result<()> {
    let (Some(pinned), Plan::Restart | Plan::Recover) = (config.options.cluster_id, plan) else {
        return Ok(());
    };
    let found = match ClusterIdentity::load(&config.dir).id() {
        Some(id) if id == pinned => return Ok(()),
        Some(id) => format!("belongs to the cluster {id}"),
        None => "has data but no cluster id yet, which it gets at a start without a pinned id".to_owned(),
    };
    Err(Error::invalid(format!(
        "the node is pinned to the cluster {pinned}, but data_dir {} {found}",
        config.dir.display()
    )))
}
