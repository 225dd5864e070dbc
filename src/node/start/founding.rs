//! Decides whether a node with an empty data directory creates a new cluster or joins an existing one.

use std::time::{Duration, Instant};

use crate::client::{Connector, Report};
use crate::error::{Detail, Error, Kind, Result};
use crate::node::config::{Bootstrap, Config};
use crate::node::start::{Plan, lists};

/// The timeout for asking the nodes in the configured cluster list whether they belong to a cluster.
pub(super) const SURVEY: Duration = Duration::from_secs(2);

/// Decides whether the node at `address` founds a cluster (`Plan::Bootstrap`) or joins one (`Plan::Join`). Fails with
/// `Kind::NoLeader` if too few of the other nodes answer; the caller then retries.
pub(crate) fn decide(config: &Config, address: &str) -> Result<Plan> {
    let listed: Vec<String> = config.cluster.iter().map(ToString::to_string).collect();
    let others: Vec<String> = listed.iter().filter(|other| *other != address).cloned().collect();
    let mode = match (config.options.bootstrap, config.options.cluster_id) {
        (Bootstrap::Force, Some(id)) => {
            return Err(Error::invalid(format!(
                "the node at {address} cannot be forced to found a cluster while it is pinned to the cluster {id}"
            )));
        }
        (_, Some(_)) => Bootstrap::Never,
        (mode, None) => mode,
    };
    let may_found = match mode {
        Bootstrap::Never if others.is_empty() => {
            return Err(Error::invalid(format!(
                "the node at {address} never founds a cluster, because of its bootstrap mode or a pinned cluster id, and \
                 knows no member of one; start it with a cluster list, or let it found one"
            )));
        }
        Bootstrap::Never => false,
        Bootstrap::Force => true,
        Bootstrap::Unanimous => listed.first().is_none_or(|first| first == address),
    };
    if !may_found {
        return Ok(Plan::Join);
    }
    // A spare that has just started, or a node whose join was interrupted, lists no members, but knows of a cluster.
    let has_joined = |report: &Report| report.node.profile.as_ref().is_some_and(|profile| !profile.is_new);
    let has_cluster = |it: &Report| !it.members.is_empty() || has_joined(it);
    let any_has_cluster = |reports: &[Report]| reports.iter().any(has_cluster);
    let connector = Connector::new(None, Vec::new()).secured(config.tls.clone());
    let survey = connector.survey(&others, Instant::now() + SURVEY, any_has_cluster)?;
    if any_has_cluster(&survey.reports) {
        return Ok(Plan::Join);
    }
    if survey.silent.is_empty() || mode == Bootstrap::Force {
        return Ok(Plan::Bootstrap);
    }
    lists::check_only_founder(config, address, &survey)?;
    let silent = survey.silent.iter().map(|(other, why)| format!("{other} ({why})"));
    let message = format!(
        "the node at {address} is empty, and founds a cluster only when all listed nodes have said that they are empty too; it \
         waits for {}. What to do: start them, with the same list and TLS settings. If they have never had data and are to come \
         later, start this node once with bootstrap=force (as an option: --bootstrap force; as a variable: \
         DQLITEPY_BOOTSTRAP=force)",
        silent.collect::<Vec<_>>().join(", ")
    );
    Err(Error::new(Kind::NoLeader, message).with_detail(Detail::AwaitsHosts))
}
