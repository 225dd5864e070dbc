//! Recognizes lists with which no cluster forms: no host is the first of its own list, or several are.
//!
//! The hosts report that and keep waiting, because correcting the other hosts may be enough.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::client::{Connector, Report, Survey, WakeSlot};
use crate::error::{Detail, Error, Kind, Result};
use crate::listener::{self, Hold, Listener};
use crate::net::ListenSocket;
use crate::node::config::{Bootstrap, Config};
use crate::wire::{Request, Response};

/// The code with which a node refuses all requests while it waits to found a cluster: SQLITE_IOERR with a subcode of ours.
const FOUNDS: u64 = 10 | (120 << 8);
const ASK: Duration = Duration::from_secs(1);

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

/// Returns true if the node at `address` is empty, and waits to found a cluster.
pub(crate) fn is_founder(config: &Config, address: &str) -> bool {
    let deadline = Instant::now() + ASK;
    connector(config).dial(address, deadline).is_ok_and(|mut conn| {
        matches!(
            conn.call(&Request::Leader, deadline),
            Ok(Response::Failure { code: FOUNDS, .. })
        )
    })
}

/// Fails if a host for which the founder at `me` waits is a founder too.
pub(super) fn check_only_founder(config: &Config, me: &str, survey: &Survey) -> Result<()> {
    let mut refusing = survey.silent.iter().filter(|(_, why)| why.kind() == Kind::Internal);
    match refusing.find(|(other, _)| is_founder(config, other)) {
        Some((other, _)) => Err(mistake(
            config,
            me,
            &format!("both {me} and {other} are the first of their lists"),
        )),
        None => Ok(()),
    }
}

/// Fails if all hosts that the new node at `me` could join are new too, and wait to join.
pub(crate) fn check_any_founder(config: &Config, me: &str, slot: &Arc<WakeSlot>) -> Result<()> {
    if config.options.bootstrap == Bootstrap::Never || config.options.cluster_id.is_some() {
        return Ok(());
    }
    let others: Vec<String> = config
        .cluster
        .iter()
        .map(ToString::to_string)
        .filter(|it| it != me)
        .collect();
    let are_new = |all: &[Report]| {
        all.iter()
            .all(|it| it.node.profile.as_ref().is_some_and(|it| it.is_new))
    };
    let survey = connector(config)
        .for_call(slot)
        .survey(&others, Instant::now() + ASK, |all| !are_new(all))?;
    if others.is_empty() || !survey.silent.is_empty() || !are_new(&survey.reports) {
        return Ok(());
    }
    Err(mistake(config, me, "all listed hosts are empty and wait to join one"))
}

fn connector(config: &Config) -> Connector {
    Connector::new(None, Vec::new()).secured(config.tls.clone())
}

fn mistake(config: &Config, me: &str, cause: &str) -> Error {
    let list = Vec::from_iter(config.cluster.iter().map(ToString::to_string)).join(",");
    let message = format!(
        "no cluster forms, because {cause}. This host has the address {me} and the list {list}. What to do: restart all hosts with \
         the same list, in the same order. It must name each host exactly as that host's address does, so localhost is not \
         127.0.0.1. Its first host founds the cluster"
    );
    Error::new(Kind::NoLeader, message).with_detail(Detail::NeedsOperator)
}
