//! Keeps the program of `run --one-instance` stopped during a restore, by holding its lease.
//!
//! A program that kept running would write what it remembers into the restored databases, at the latest when it ends.

use std::time::{Duration, Instant};
use std::{env, thread};

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::{Running, is_interrupted, warn};
use dqlitepy_connect::{self as connect, Connection};
use dqlitepy_folder::fence::LEASES;
use dqlitepy_folder::protocol::variable;
use dqlitepy_instance::{Candidate, Move};

use super::applicant::{Applicant, OWN};
use super::leases::{Leases, RESTORER, Right};

/// How long the program stays stopped after this process has died. It outlasts a renewal that a silent leader never answers.
const LENGTH: Duration = Duration::from_secs(20);
const PATIENCE_MS: u32 = 10_000;
const POLL: Duration = Duration::from_millis(100);

/// Stops the program if the cluster has only one instance, calls `restore`, and lets the program start again.
pub fn without_program<T>(connection: &Connection, restore: impl FnOnce() -> Result<T>) -> Result<T> {
    if !connection.database_names()?.iter().any(|name| name == LEASES) {
        return restore();
    }
    let leases = Leases::connect(&connection.addresses, PATIENCE_MS.min(connection.timeout_ms))?;
    if !leases.is_one_instance()? {
        return restore();
    }
    if env::var_os(variable::ATTACHED).is_some() {
        return Err(Failure::new(
            "nothing was restored: a restore stops the program, and with it this job. What to do: run it without --attach",
        ));
    }
    let applicant = Applicant::new(&leases, Right::Run, RESTORER, LENGTH)?;
    warn("The program is stopped until the restore has ended.");
    let (token, former) = acquire(&leases, &applicant, connect::milliseconds(connection.timeout_ms))
        .inspect_err(|_| drop(leases.cancel_suspension()))?;
    let restored = restore();
    match leases.release_to(&token, &former) {
        Ok(true) => restored,
        Ok(false) => restored.and(Err(Failure::new(
            "the program has started during the restore, which was cut off for too long. What to do: repeat the restore",
        ))),
        Err(failure) => {
            warn(&format!("Warning: the program starts only after {LENGTH:?} ({failure})."));
            restored
        }
    }
}

/// Takes the lease as a successor does. Returns its token, and the host that has released it or an empty text.
fn acquire(leases: &Leases, applicant: &Applicant, limit: Duration) -> Result<(String, String)> {
    let _running = Running::session(leases.session());
    let mut candidate = Candidate::new(RESTORER, OWN, Duration::ZERO);
    let (began, mut former) = (Instant::now(), String::new());
    while began.elapsed() < limit {
        if is_interrupted() {
            return Err(Failure::interrupted());
        }
        let lease = applicant.read()?.unwrap_or_default();
        if !["", RESTORER].contains(&lease.holder.as_str()) {
            former.clone_from(&lease.holder);
        }
        match candidate.decide(&lease, began.elapsed()) {
            Move::Claim(claim) => {
                if let Some(token) = applicant.claim()? {
                    return Ok((token, if claim.needs_expiry { String::new() } else { former }));
                }
            }
            Move::Accept => leases.accept(RESTORER)?,
            _ if lease.successor != RESTORER => leases.propose(RESTORER)?,
            _ => {}
        }
        thread::sleep(POLL);
    }
    Err(Failure {
        cause: Cause::Timeout,
        message: "nothing was restored: the program has not stopped, or another restore is running".to_owned(),
    })
}
