//! Implements `dqlitepy activate`, the planned switch of `run --one-instance`.

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::{Running, is_interrupted, warn};
use dqlitepy_connect::{self as connect, Cluster};
use serde_json::json;

use super::change::Now;
use super::leases::{Leases, Right};
use super::survey::PATIENCE_MS;

const POLL: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub struct Activate {
    #[command(flatten)]
    cluster: Cluster,
    /// The id or the address of the member whose host is to run the program
    member: String,
}

pub fn activate(Activate { cluster, member }: &Activate) -> Result<i32> {
    let now = Now::new(cluster)?;
    let address = &now.find(member)?.address;
    let leases = Leases::connect(&now.addresses, cluster.connect.timeout_ms(10))?;
    if !leases.is_one_instance()? {
        return Err(Failure::new(
            "this cluster has no active host. What to do: start `dqlitepy run` with --one-instance",
        ));
    }
    let [to_accept, to_start] = [10, 60].map(|seconds| connect::milliseconds(cluster.connect.timeout_ms(seconds)));
    // The last report of a holder that has died says that its program runs.
    if leases.read(Right::Run)?.is_some_and(|lease| lease.holder == *address)
        && let Err(error) = connect::client(&now.addresses, PATIENCE_MS)?.status(address)
    {
        return Err(Failure {
            cause: Cause::Timeout,
            message: format!("{address} has the lease and does not answer, so nothing was changed: {error}"),
        });
    }
    let _running = Running::session(leases.session());
    let earlier = leases.kills()?;
    // A request that stayed would cause a switch at any later time.
    switch(&leases, address, to_accept, to_start).inspect_err(|_| drop(leases.withdraw(address)))?;
    let killed = leases.kills()?.into_iter().find(|kill| !earlier.contains(kill));
    let mut result = json!({ "active": address });
    if let Some([host, _]) = &killed {
        result["killed_on"] = json!(host);
        warn(&format!(
            "Error: the program on {host} was killed before it had ended, so data that it had not saved is lost. What to do: \
             read that host's log, and raise --stop-timeout of `dqlitepy run`"
        ));
    }
    match cluster.json {
        true => report::json(&result),
        false => report::line(&format!("{address} is active.")),
    }
    .map(|()| i32::from(killed.is_some()))
}

/// Returns when the host with this address has started the program.
fn switch(leases: &Leases, address: &str, to_accept: Duration, to_start: Duration) -> Result<()> {
    let (began, mut has_held) = (Instant::now(), false);
    leases.propose(address)?;
    while leases
        .program(|host| host == address)?
        .is_none_or(|it| it.state == "stopped")
    {
        let lease = leases.read(Right::Run)?.unwrap_or_default();
        if lease.holder == address {
            has_held = true;
        } else if has_held {
            return Err(Failure::new(format!(
                "the program has failed on {address}. What to do: read that host's log"
            )));
        } else if lease.successor.is_empty() {
            // A restart of the program has removed the request.
            leases.propose(address)?;
        }
        let waited = began.elapsed();
        let is_withdrawn = waited >= to_accept && leases.withdraw(address)?;
        let message = if is_interrupted() {
            return Err(Failure::interrupted());
        } else if is_withdrawn {
            format!(
                "{address} does not answer, so nothing was changed. What to do: start `dqlitepy run --one-instance` there"
            )
        } else if waited >= to_start {
            format!(
                "the switch continues, but {address} has not started the program yet. What to do: read the hosts' logs"
            )
        } else {
            thread::sleep(POLL);
            continue;
        };
        return Err(Failure {
            cause: Cause::Timeout,
            message,
        });
    }
    Ok(())
}
