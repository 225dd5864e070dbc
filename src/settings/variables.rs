//! Detects environment variables that are meant for the program `dqlitepy`. `open` and the extension do not apply them, because a
//! test in an operator's shell would then join production.

use std::env;

use super::keys::Cluster;
use crate::error::Error;

/// Returns true if the variable `DQLITEPY_{name}` is set, and no `dqlitepy run` has read it before this program inherited it.
pub(crate) fn is_ignored(name: &str) -> bool {
    let is_set = |name: &str| env::var_os(format!("DQLITEPY_{name}")).is_some_and(|it| !it.is_empty());
    is_set(name) && !is_set("RUN_FOLDER")
}

/// Returns an error if a variable says that the node belongs to a cluster, and no key does. Each host would otherwise found its own.
pub(super) fn refuse_founding(cluster: &Cluster) -> Option<Error> {
    // A key that lists only the node itself leaves no members.
    let listed = env::var("DQLITEPY_CLUSTER").unwrap_or_default();
    let lacks_list = cluster.members.is_empty() && cluster.addresses().all(|own| own.to_string() != listed.trim());
    let variables = [
        ("CLUSTER", lacks_list, "add the key cluster with its value"),
        (
            "CLUSTER_ID",
            cluster.id.is_none(),
            "add the key cluster_id with its value",
        ),
        (
            "RESTORE_FROM",
            true,
            "fill the directory with `dqlitepy serve --restore-from` first",
        ),
    ];
    // A node on port 0 cannot be a listed member.
    let is_meant = |name: &str| is_ignored(name) && !cluster.chooses_port();
    let (name, _, advice) = variables
        .into_iter()
        .find(|(name, lacks_key, _)| *lacks_key && is_meant(name))?;
    Some(Error::invalid(format!(
        "this node would found a new, empty cluster although DQLITEPY_{name} is set, which only the program dqlitepy reads. What to \
         do: {advice}. For a separate database, unset the variable"
    )))
}
