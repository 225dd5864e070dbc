//! Decides when a host claims a lease, and how long the holder may run its program.

use std::time::Duration;

/// The database that holds all leases.
pub const DATABASE: &str = "dqlitepy-instance";
/// Fences rely on `leases` being the first table, and on `token` being its first column.
pub const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS leases(
        token TEXT NOT NULL DEFAULT '', holder TEXT NOT NULL DEFAULT '', length_ms INTEGER NOT NULL DEFAULT 0,
        successor TEXT NOT NULL DEFAULT '', is_accepted INTEGER NOT NULL DEFAULT 0, grants INTEGER NOT NULL DEFAULT 0,
        id INTEGER PRIMARY KEY
    )";
/// The names of the rows 1 and 2, which `dqlitepy run` creates.
pub const NAMES_OF_RUN: [&str; 2] = ["dqlitepy-run", "dqlitepy-start"];
/// Stands in place of a host's address while a restore holds the lease of `run`, or waits for it.
pub const RESTORER: &str = "dqlitepy restore";

/// Returns the fence that holds while the lease in `row` has `token`.
pub fn fence_of(row: i64, token: &str) -> String {
    format!("{DATABASE}/2/{row}/0={token}")
}

/// A waiting host has to reach a new leader soon, because the lease expires one length after that.
const LONGEST_WAIT: Duration = Duration::from_millis(500);
const LONGEST_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// A lease, as the leader reports it.
#[derive(Clone, Debug, Default)]
pub struct Lease {
    /// Names one grant. Empty while the lease is free.
    pub token: String,
    pub holder: String,
    pub length: Duration,
    /// The time until the leader lets it expire.
    pub remaining: Duration,
    /// The host that an operator has asked to take over, or empty.
    pub successor: String,
    /// The successor has confirmed that it waits. Only then does the holder stop its program.
    pub is_accepted: bool,
}

/// A request to replace the token `former`.
#[derive(Debug, PartialEq, Eq)]
pub struct Claim {
    pub former: String,
    /// The former holder may still run its program, so the leader has to find the lease expired.
    pub needs_expiry: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Move {
    Claim(Claim),
    /// Confirm that this host is ready to be the successor.
    Accept,
    /// Read the lease again when it changes, or after this time.
    Wait(Duration),
}

/// A host that wants a lease, and whose program does not run.
pub struct Candidate {
    address: String,
    /// The start of all tokens of this process. Its address does not suffice: the program of an earlier process may still run.
    prefix: String,
    not_before: Duration,
    /// Since when the lease has been free, but meant for another host.
    reserved_since: Option<Duration>,
}

impl Candidate {
    /// The host leaves the lease to the others until `not_before`, unless an operator chooses it.
    pub fn new(address: &str, prefix: &str, not_before: Duration) -> Self {
        Self {
            address: address.to_owned(),
            prefix: prefix.to_owned(),
            not_before,
            reserved_since: None,
        }
    }

    pub fn decide(&mut self, lease: &Lease, now: Duration) -> Move {
        let is_taken = !lease.token.is_empty() && !lease.token.starts_with(&self.prefix);
        let is_chosen = lease.successor == self.address;
        let is_reserved = !is_taken && lease.is_accepted && !is_chosen;
        self.reserved_since = is_reserved.then(|| self.reserved_since.unwrap_or(now));
        let waits = [
            is_taken.then_some(lease.remaining),
            (!is_chosen).then(|| self.not_before.saturating_sub(now)),
            self.reserved_since
                .map(|since| (since + lease.length).saturating_sub(now)),
        ];
        match waits.into_iter().flatten().max().unwrap_or_default() {
            Duration::ZERO => Move::Claim(Claim {
                former: lease.token.clone(),
                needs_expiry: is_taken,
            }),
            _ if is_chosen && !lease.is_accepted => Move::Accept,
            wait => Move::Wait(wait.min(LONGEST_WAIT)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Run,
    Terminate,
    Kill,
}

/// When the program gets SIGTERM and SIGKILL.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deadlines {
    pub terminate: Duration,
    pub kill: Duration,
}

impl Deadlines {
    pub fn order(self, now: Duration) -> Order {
        match (now >= self.kill, now >= self.terminate) {
            (true, _) => Order::Kill,
            (_, true) => Order::Terminate,
            _ => Order::Run,
        }
    }
}

/// The holder's side of one grant.
pub struct Tenure {
    length: Duration,
    /// When the last successful request was sent. The leader's wait began later. None after a refusal.
    confirmed: Option<Duration>,
}

impl Tenure {
    /// Begins with a successful claim that was sent at `sent`.
    pub fn new(length: Duration, sent: Duration) -> Self {
        let confirmed = Some(sent);
        Self { length, confirmed }
    }

    /// Returns the tenure whose last deadline is `end`.
    pub fn until(length: Duration, end: Duration) -> Self {
        let confirmed = end.checked_sub(length * 4 / 5);
        Self { length, confirmed }
    }

    /// Takes the leader's answer to the renewal that was sent at `sent`.
    pub fn answer(&mut self, sent: Duration, is_renewed: bool) {
        self.confirmed = self.confirmed.filter(|_| is_renewed).map(|last| last.max(sent));
    }

    pub fn renewal_interval(&self) -> Duration {
        (self.length / 10).min(LONGEST_RENEWAL_INTERVAL)
    }

    /// The last fifth of the lease is the margin for clocks of different rates.
    pub fn deadlines(&self) -> Deadlines {
        self.confirmed.map_or_else(Deadlines::default, |sent| Deadlines {
            terminate: sent + self.length * 3 / 5,
            kill: sent + self.length * 4 / 5,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn a_released_lease_waits_one_length_for_its_successor() {
        let lease = Lease {
            length: 10 * S,
            successor: "b".to_owned(),
            is_accepted: true,
            ..Lease::default()
        };
        let mut other = Candidate::new("a", "a-", Duration::ZERO);
        let claims = [1, 10, 11].map(|at| matches!(other.decide(&lease, at * S), Move::Claim(_)));
        assert_eq!(claims, [false, false, true]);
        assert!(matches!(
            Candidate::new("b", "b-", 99 * S).decide(&lease, S),
            Move::Claim(_)
        ));
    }

    #[test]
    fn a_refusal_is_final() {
        let mut tenure = Tenure::new(10 * S, S);
        let orders = [6, 7, 9].map(|at| tenure.deadlines().order(at * S));
        assert_eq!(orders, [Order::Run, Order::Terminate, Order::Kill]);
        tenure.answer(2 * S, false);
        tenure.answer(3 * S, true);
        assert_eq!(tenure.deadlines().order(3 * S), Order::Kill);
    }
}
