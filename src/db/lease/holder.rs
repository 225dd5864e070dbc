//! Implements the object behind a lease handle: one candidate for one lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_common::lease::{Candidate, Claim, Lease as State, Move, NAMES_OF_RUN, Tenure, fence_of};
use parking_lot::{Mutex, MutexGuard};

use super::keeper::{Grant, Keeper};
use super::presence::Presence;
use super::table::{Application, LAST_ROW_OF_RUN, Table, row_of};
use crate::client::WakeSlot;
use crate::db::session::replay::LeaseCheck;
use crate::error::{Error, Kind, Result};
use crate::pages::ANNOUNCED;
use crate::render::Tree;
use crate::sys::since_boot;

const LONGEST_TEXT: usize = 255;
const SHORTEST: Duration = Duration::from_millis(100);
/// The pause between two reads of a waiting candidate.
const POLL: Duration = Duration::from_millis(100);
const SHORT_PATIENCE: Duration = Duration::from_millis(400);
/// How long an attempt may take to reach the leader, however little of its wait is left. A commit gets twice as long.
const SHORTEST_ATTEMPT: Duration = Duration::from_secs(1);
/// The upper limit of the same time. A caller that does not wait gets all of it, so that its only attempt outlasts an election.
const LONGEST_ATTEMPT: Duration = Duration::from_secs(5);

pub(crate) struct Lease {
    keeper: Arc<Keeper>,
    row: i64,
    holder: String,
    length: Duration,
    timeout: Duration,
    /// A token is this random text, the number of its claim, and the suffix of a `Presence`.
    prefix: String,
    /// Is locked while a call talks to the leader.
    requests: Mutex<Requests>,
    /// The token and the number of the last grant.
    grant: Mutex<(String, u64)>,
    /// Ends `acquire` when the lease or its node is closed. Other members can still renew and release a grant.
    closed: Arc<WakeSlot>,
}

struct Requests {
    claims: i64,
    /// The token of a claim that may have succeeded, and whose tenure has not begun.
    unconfirmed: Option<String>,
    /// Is kept as long as the holder may rely on a token that names it.
    presence: Option<Arc<Presence>>,
    /// A claim was sent since the last release, so the row may have a token of this handle.
    may_hold: bool,
    /// The timeout of the next read.
    patience: Duration,
}

impl Lease {
    pub(in crate::db) fn new(
        keeper: Arc<Keeper>,
        name: &str,
        holder: &str,
        length: Duration,
        timeout: Duration,
        node_calls: &WakeSlot,
    ) -> Result<Self> {
        if name.is_empty() || name.len().max(holder.len()) > LONGEST_TEXT {
            return Err(Error::invalid(format!(
                "a lease needs a name, and name and holder have {LONGEST_TEXT} bytes at most"
            )));
        }
        if name.starts_with("dqlitepy-") && !NAMES_OF_RUN.contains(&name) {
            return Err(Error::invalid("names of leases that begin with dqlitepy- are reserved"));
        }
        if length < SHORTEST {
            return Err(Error::invalid(format!(
                "a lease lasts at least {SHORTEST:?}, not {length:?}"
            )));
        }
        let closed = Arc::default();
        node_calls.adopt(&closed).unwrap_or_else(|why| closed.close(why));
        Ok(Self {
            keeper,
            row: row_of(name),
            holder: holder.to_owned(),
            length,
            timeout,
            prefix: format!(
                "{ANNOUNCED}{:016x}{:016x}-",
                crate::fork::random(),
                crate::fork::random()
            ),
            requests: Mutex::new(Requests {
                claims: 0,
                unconfirmed: None,
                presence: None,
                may_hold: false,
                patience: timeout,
            }),
            grant: Mutex::default(),
            closed,
        })
    }

    /// Returns the number of the grant, or 0 if another holder has the lease after `wait`.
    pub(crate) fn acquire(&self, wait: Duration) -> Result<u64> {
        let end = Instant::now() + wait;
        let least = if wait.is_zero() {
            LONGEST_ATTEMPT
        } else {
            SHORTEST_ATTEMPT
        };
        loop {
            let attempt = self.attempt(end, least);
            let may_succeed_later = match &attempt {
                Ok(number) => *number == 0,
                Err(error) => matches!(
                    error.kind(),
                    Kind::NoLeader | Kind::Timeout | Kind::Retry | Kind::Unknown
                ),
            };
            match end.checked_duration_since(Instant::now()) {
                Some(left) if may_succeed_later => self.closed.pause(left.min(POLL))?,
                _ => return attempt,
            }
            if attempt.is_err() && Instant::now() >= end {
                return attempt;
            }
        }
    }

    fn attempt(&self, end: Instant, least: Duration) -> Result<u64> {
        let left = || end.saturating_duration_since(Instant::now());
        let (mut requests, deadline) = self.begin(left().clamp(least, LONGEST_ATTEMPT))?;
        if self.row > LAST_ROW_OF_RUN && !self.remaining().is_zero() {
            return Ok(self.grant.lock().1);
        }
        self.closed.check()?;
        // `dqlitepy run` replaces its own grant for each start of its program, so that no other host comes between.
        self.keeper.forget(&self.grant.lock().0);
        let mut table = self.keeper.table(deadline)?;
        let (state, _) = self.read(&mut table, &mut requests, deadline)?;
        self.closed.check()?;
        let (row, length, deadline) = (self.row, self.length, self.deadline(left().max(2 * least)));
        // Repeating a claim that was committed too late for its attempt could fail in the same way for ever.
        let claimed = match requests.unconfirmed.as_ref() == Some(&state.token) {
            true => Some(state.token),
            false => self.claim(&mut table, &mut requests, state, deadline)?,
        };
        let Some(token) = claimed else { return Ok(0) };
        // The tenure begins with a renewal, because a slow commit may have used up much of the lease.
        let tenure = Tenure::new(length, since_boot());
        let renewed = table.renew(&[(row, token)], deadline)?.pop_first();
        requests.unconfirmed = None;
        let Some((token, number)) = renewed else { return Ok(0) };
        // The grant of a restore is not counted.
        let number = number.max(1);
        let mut grant = self.grant.lock();
        self.closed.check()?;
        self.keeper.keep(token.clone(), Grant { row, length, tenure });
        *grant = (token, number);
        Ok(number)
    }

    /// Returns the token of a new grant, or None if another holder has the lease.
    fn claim(
        &self,
        table: &mut Table,
        requests: &mut Requests,
        state: State,
        deadline: Instant,
    ) -> Result<Option<String>> {
        // `dqlitepy run` decides about successors before it calls this.
        let state = State {
            is_accepted: false,
            ..state
        };
        let mut candidate = Candidate::new(&self.holder, &self.prefix, Duration::ZERO);
        let claim = match candidate.decide(&state, since_boot()) {
            Move::Claim(claim) => claim,
            _ if self.is_abandoned(table, &state) => Claim {
                former: state.token,
                needs_expiry: false,
            },
            _ => return Ok(None),
        };
        requests.presence = table.home(self.row).and_then(|home| home.presence());
        let suffix = requests.presence.as_ref().map_or("", |presence| &presence.suffix);
        let token = format!("{}{}{suffix}", self.prefix, requests.claims);
        (requests.claims, requests.may_hold) = (requests.claims + 1, true);
        requests.unconfirmed = Some(token.clone());
        let application = Application {
            row: self.row,
            token: &token,
            holder: &self.holder,
            length: self.length,
        };
        Ok(table.claim(&claim, &application, deadline)?.then_some(token))
    }

    fn is_abandoned(&self, table: &Table, state: &State) -> bool {
        table.home(self.row).is_some_and(|home| home.has_outlived(&state.token))
    }

    /// Gives up early on a leader that may have vanished together with the holder, and then asks the next one. It is patient once
    /// the lease runs out, because on a slow link each new connection would delay the takeover.
    fn read(&self, table: &mut Table, requests: &mut Requests, deadline: Instant) -> Result<(State, u64)> {
        let mut patience = std::mem::replace(&mut requests.patience, self.timeout);
        let (state, number) = loop {
            let limit = deadline.min(Instant::now() + patience);
            match table.read(self.row, limit) {
                Err(_) if limit < deadline => patience = patience * 3 / 2,
                read => break read?,
            }
        };
        if state.remaining > state.length * 3 / 4 {
            // After a timeout the link may be slow, so the patience shrinks gradually.
            let shrunk = if patience < self.timeout {
                patience * 9 / 10
            } else {
                Duration::ZERO
            };
            requests.patience = SHORT_PATIENCE.max(shrunk);
        }
        Ok((state, number))
    }

    /// Returns how long no other holder can get the lease.
    pub(crate) fn remaining(&self) -> Duration {
        self.keeper.remaining(&self.grant.lock().0)
    }

    /// Returns a check of the last grant, which does not keep the lease alive.
    pub(crate) fn check_of_grant(&self) -> LeaseCheck {
        let (keeper, token) = (Arc::downgrade(&self.keeper), self.grant.lock().0.clone());
        Box::new(move || {
            keeper
                .upgrade()
                .is_some_and(|keeper| !keeper.remaining(&token).is_zero())
        })
    }

    /// Returns the fence of the last grant.
    pub(crate) fn fence(&self) -> Result<String> {
        match self.grant.lock().0.as_str() {
            "" => Err(Error::misuse("the lease has not been acquired")),
            token => Ok(fence_of(self.row, token)),
        }
    }

    pub(crate) fn status(&self) -> Result<Tree> {
        let (mut requests, deadline) = self.begin(self.timeout)?;
        let mut table = self.keeper.table(deadline)?;
        let (mut state, number) = self.read(&mut table, &mut requests, deadline)?;
        if self.is_abandoned(&table, &state) {
            state.remaining = Duration::ZERO;
        }
        let if_taken = |tree| if state.token.is_empty() { Tree::Null } else { tree };
        let millis = |time: Duration| Tree::Number(time.as_millis() as u64);
        let is_own = state.token.starts_with(&self.prefix);
        Ok(Tree::Object(vec![
            ("holder", if_taken(Tree::text(&state.holder))),
            ("number", if_taken(Tree::Number(number))),
            ("expires_in_ms", if_taken(millis(state.remaining))),
            ("own", Tree::Flag(is_own)),
            ("length_ms", millis(state.length)),
            (
                "successor",
                if state.successor.is_empty() {
                    Tree::Null
                } else {
                    Tree::text(&state.successor)
                },
            ),
            ("successor_waits", Tree::Flag(state.is_accepted)),
            (
                "fence",
                if is_own {
                    Tree::Text(fence_of(self.row, &state.token))
                } else {
                    Tree::Null
                },
            ),
        ]))
    }

    pub(crate) fn release(&self) -> Result<()> {
        // A longer wait would gain nothing, because the lease then expires.
        let begun = self.begin(self.remaining().max(2 * SHORTEST_ATTEMPT));
        self.stop_renewing();
        let (mut requests, deadline) = begun?;
        (requests.unconfirmed, requests.presence) = (None, None);
        if requests.may_hold {
            let mut table = self.keeper.table(deadline)?;
            table.release(self.row, &self.prefix, requests.claims, deadline)?;
            requests.may_hold = false;
        }
        Ok(())
    }

    pub(crate) fn close(&self) {
        self.closed
            .close(Error::new(Kind::Shutdown, "the lease was closed during the call"));
        self.stop_renewing();
    }

    fn stop_renewing(&self) {
        self.keeper.forget(&std::mem::take(&mut *self.grant.lock()).0);
    }

    fn deadline(&self, limit: Duration) -> Instant {
        Instant::now() + self.timeout.min(limit)
    }

    fn begin(&self, limit: Duration) -> Result<(MutexGuard<'_, Requests>, Instant)> {
        let deadline = self.deadline(limit);
        let busy = || Error::new(Kind::Timeout, "other threads kept the lease busy until the deadline");
        Ok((self.requests.try_lock_until(deadline).ok_or_else(busy)?, deadline))
    }
}
