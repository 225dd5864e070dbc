//! Keeps the program of `run --one-instance` stopped during a restore, by holding its lease.
//!
//! A program that kept running would write what it remembers into the restored databases, at the latest when it ends.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{env, thread};

use dqlitepy_base::failure::{Cause, Failure, Result};
use dqlitepy_base::terminal::{Running, is_interrupted, warn};
use dqlitepy_connect::{self as connect, Connection};
use dqlitepy_folder::fence::LEASES;
use dqlitepy_folder::protocol::variable;
use dqlitepy_instance::{Candidate, Move};

use super::leases::{Leases, RESTORER, Right, random_token};

/// How long the program stays stopped after this process has died. It outlasts a renewal that a silent leader never answers.
const LENGTH: Duration = Duration::from_secs(20);
const RENEWAL: Duration = Duration::from_secs(1);
const PATIENCE_MS: u32 = 10_000;
const POLL: Duration = Duration::from_millis(100);

/// Stops the program if the cluster has only one instance, calls `restore`, and lets the program start again.
pub fn without_program<T>(connection: &Connection, restore: impl FnOnce() -> Result<T>) -> Result<T> {
    if !connection.database_names()?.iter().any(|name| name == LEASES) {
        return restore();
    }
    let open = || Leases::connect(&connection.addresses, PATIENCE_MS);
    let leases = open()?;
    if !leases.is_one_instance()? {
        return restore();
    }
    if env::var_os(variable::ATTACHED).is_some() {
        return Err(Failure::new(
            "nothing was restored: a restore stops the program, and with it this job. What to do: run it without --attach",
        ));
    }
    let (renewals, token) = (open()?, &random_token()?);
    warn("The program is stopped until the restore has ended.");
    let former = acquire(&leases, token, connect::milliseconds(connection.timeout_ms))
        .inspect_err(|_| drop(leases.cancel_suspension()))?;
    let restored = thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        let renew = move || {
            while ended.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                let _ = renewals.renew(token);
            }
        };
        let thread = thread::Builder::new().spawn_scoped(scope, renew);
        thread.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
        restore()
    });
    match leases.release_to(token, &former) {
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

/// Takes the lease as a successor does. Returns the host that has released it, or an empty text.
fn acquire(leases: &Leases, token: &str, limit: Duration) -> Result<String> {
    let _running = Running::session(leases.session());
    let mut candidate = Candidate::new(RESTORER, token, Duration::ZERO);
    let (began, mut former) = (Instant::now(), String::new());
    while began.elapsed() < limit {
        if is_interrupted() {
            return Err(Failure::interrupted());
        }
        let lease = leases.read(Right::Run)?.unwrap_or_default();
        if !["", RESTORER].contains(&lease.holder.as_str()) {
            former.clone_from(&lease.holder);
        }
        match candidate.decide(&lease, began.elapsed()) {
            Move::Claim(claim) if leases.claim(Right::Run, &claim, token, RESTORER, LENGTH)? => {
                return Ok(if claim.needs_expiry { String::new() } else { former });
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
