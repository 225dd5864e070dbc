//! Decides whether a node with an empty data directory creates a new cluster or joins an existing one.

use std::time::{Duration, Instant};

use crate::client::{Connector, Report, has_other_tls, is_stalled, stall};
use crate::error::{Error, Kind, Result};
use crate::log;
use crate::node::config::Bootstrap;
use crate::node::config::Config;
use crate::node::start::{Plan, lists};

/// The timeout for asking the nodes in the configured cluster list whether they belong to a cluster.
const SURVEY: Duration = Duration::from_secs(2);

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
        Bootstrap::Auto | Bootstrap::Unanimous => listed.first().is_none_or(|first| first == address),
    };
    if !may_found {
        return Ok(Plan::Join);
    }
    // A spare that has just started, or a node whose join was interrupted, lists no members, but knows of a cluster.
    let has_joined = |report: &Report| report.node.profile.as_ref().is_some_and(|profile| !profile.is_new);
    let has_cluster = |it: &Report| !it.members.is_empty() || (mode == Bootstrap::Unanimous && has_joined(it));
    let any_has_cluster = |reports: &[Report]| reports.iter().any(has_cluster);
    let connector = Connector::new(None, Vec::new()).secured(config.tls.clone());
    let survey = connector.survey(&others, Instant::now() + SURVEY, any_has_cluster)?;
    if any_has_cluster(&survey.reports) {
        return Ok(Plan::Join);
    }
    if mode == Bootstrap::Auto
        && let Some(error) = survey
            .silent
            .iter()
            .find_map(|(other, why)| reason_to_wait(config, other, why))
    {
        return Err(error.at(format!(
            "the node at {address} is empty, and founds no cluster while a listed node may belong to one"
        )));
    }
    let silent = survey.silent.iter().map(|(other, why)| format!("{other} ({why})"));
    let silent = silent.collect::<Vec<_>>().join(", ");
    match mode {
        _ if silent.is_empty() => {}
        Bootstrap::Unanimous => {
            lists::check_only_founder(config, address, &survey)?;
            return Err(Error::new(
                Kind::NoLeader,
                format!(
                    "the node at {address} is empty, and founds a cluster only when all listed nodes have said that they are \
                     empty too; it waits for {silent}"
                ),
            ));
        }
        Bootstrap::Auto => log::warn(format_args!(
            "the node at {address} founds a new cluster without an answer from {silent}. If a cluster exists there, what is \
             written here will be lost. The bootstrap mode \"unanimous\" waits for all answers (docs/operating/clusters.md)"
        )),
        Bootstrap::Force | Bootstrap::Never => {}
    }
    Ok(Plan::Bootstrap)
}

/// Returns an error if a node runs at `address`, although the request to it has failed with `why`.
fn reason_to_wait(config: &Config, address: &str, why: &Error) -> Option<Error> {
    if why.kind() == Kind::Timeout {
        return is_stalled(address, why).then(|| stall(address));
    }
    (has_other_tls(address, config.tls.as_deref()) && !lists::is_founder(config, address)).then(|| {
        Error::new(
            Kind::NoLeader,
            format!("{address} has other TLS settings ({why}). What to do: give both the same secret or certificates"),
        )
    })
}
