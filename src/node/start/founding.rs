//! Asks `belonging` whether a node without a cluster founds one or joins one, and explains why it has to wait.

use std::sync::Arc;

use crate::belonging::{self, Bootstrap, Own, Stage, Verdict, Wait};
use crate::client::WakeSlot;
use crate::error::{Detail, Error, Kind, Result};
use crate::listener::{self, Hold, Listener};
use crate::net::ListenSocket;
use crate::node::config::Config;
use crate::node::start::Plan;
use crate::node::survey::{self, FOUNDS, Surveyor};

/// Decides whether the node at `address` founds a cluster (`Plan::Bootstrap`) or joins one (`Plan::Join`). Fails with
/// `Kind::NoLeader` if too few of the other nodes answer; the caller then retries.
pub(crate) fn decide(config: &Config, address: &str) -> Result<Plan> {
    let own = survey::own(config, address, Stage::Empty);
    check_settings(config, &own)?;
    let found = Surveyor::new(config).survey(&own, survey::PATIENT)?;
    match belonging::decide(&own, &found.hosts) {
        Verdict::Found => config.founding_refusal.clone().map_or(Ok(Plan::Bootstrap), Err),
        Verdict::Wait(Wait::OtherFounder(other)) => Err(no_cluster_forms(
            &own,
            &format!("both {address} and {other} are the first of their lists"),
        )),
        Verdict::Wait(_) => {
            let silent = found
                .survey
                .silent
                .iter()
                .map(|(other, why)| format!("{other} ({why})"));
            let message = format!(
                "the node at {address} is empty, and founds a cluster only when all listed nodes have said that they are empty too; it \
                 waits for {}. What to do: start them, with the same list and TLS settings. If they have never had data and are to come \
                 later, start this node once with bootstrap=force (as an option: --bootstrap force; as a variable: \
                 DQLITEPY_BOOTSTRAP=force)",
                silent.collect::<Vec<_>>().join(", ")
            );
            Err(Error::new(Kind::NoLeader, message).with_detail(Detail::AwaitsHosts))
        }
        // Only a node with a cluster can serve or stop.
        Verdict::Join | Verdict::Serve(_) | Verdict::Stop(_) => Ok(Plan::Join),
    }
}

fn check_settings(config: &Config, own: &Own) -> Result<()> {
    let address = &own.address;
    match (own.bootstrap, config.options.cluster_id) {
        (Bootstrap::Force, Some(id)) => Err(Error::invalid(format!(
            "the node at {address} cannot be forced to found a cluster while it is pinned to the cluster {id}"
        ))),
        (Bootstrap::Never, _) if !own.lists_others() => Err(Error::invalid(format!(
            "the node at {address} never founds a cluster, because of its bootstrap mode or a pinned cluster id, and \
             knows no member of one; start it with a cluster list, or let it found one"
        ))),
        _ => Ok(()),
    }
}

/// Fails if all hosts that the new node at `address` could join are new too, and wait to join.
pub(crate) fn check_any_founder(config: &Config, address: &str, slot: &Arc<WakeSlot>) -> Result<()> {
    let own = survey::own(config, address, Stage::Joining);
    let found = Surveyor::new(config).for_call(slot).survey(&own, survey::USUAL)?;
    match belonging::decide(&own, &found.hosts) {
        Verdict::Wait(_) => Err(no_cluster_forms(
            &own,
            "all listed hosts are empty and wait to join one",
        )),
        _ => Ok(()),
    }
}

/// The node reports this and keeps waiting, because correcting the other hosts may be enough.
fn no_cluster_forms(own: &Own, cause: &str) -> Error {
    let (me, list) = (&own.address, own.list.join(","));
    let message = format!(
        "no cluster forms, because {cause}. This host has the address {me} and the list {list}. What to do: restart all hosts with \
         the same list, in the same order. It must name each host exactly as that host's address does, so localhost is not \
         127.0.0.1. Its first host founds the cluster"
    );
    Error::new(Kind::NoLeader, message).with_detail(Detail::NeedsOperator)
}

/// Answers at the port of a node that waits to found a cluster, until the result is dropped. Otherwise two such nodes would each
/// take the other for a host that is down.
pub(crate) fn announce_founder(config: &Config, socket: ListenSocket) -> Result<Listener> {
    const WAITS: &str = "the node is empty, and waits for all hosts of its list before it founds a cluster";
    let options = listener::Options {
        limits: listener::Limits::default(),
        admit: Box::new(|_, _, _| false),
        join: Box::new(|_, _| Err(Error::misuse(WAITS))),
        recovery: Box::new(|_| None),
        metrics: Arc::new(|_| Err(Error::misuse(WAITS))),
        engine: Box::new(|_, _, _, _| Err(Error::misuse(WAITS))),
        hold: Arc::new(Hold::refusing_all(FOUNDS, WAITS.to_owned())),
        private: None,
        tls: config.tls.clone(),
    };
    Listener::open(socket, options)
}
