//! Waits until the copy is fresh enough for a read. `freshness::prove` has the rules.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_session_rules::route::Route;

use super::detours::note_proof;
use super::{ReadMode, connect, not_answered, try_stale};
use crate::client::{BootClock, ReadIndex};
use crate::db::session::call::Call;
use crate::db::session::failure::not_run;
use crate::db::session::{Session, pipelined};
use crate::db::shared_state;
use crate::db::sql::Statement;
use crate::error::Result;
use crate::freshness::{self, BootTime, OwnCopy, SharedProofs};
use crate::wire::{Request, Response};

/// Waits for the commits on which a pipelined transaction of this process builds. A bounded read may miss them anyway.
#[inline]
pub(in crate::db::session) fn await_pipelined(session: &mut Session, deadline: Instant) -> Result<()> {
    if !pipelined::has_open(session.database()) || matches!(session.reads.mode(), ReadMode::Bounded(_)) {
        return Ok(());
    }
    let mut read = |session: &mut Session| session.leader.integers::<1>("SELECT 1", deadline).map(drop);
    let route = std::mem::replace(&mut session.route, Route::Leader);
    let done = session.run(
        &Statement::READ,
        &mut Call::Requests(&mut read),
        Instant::now(),
        deadline,
    );
    session.route = route;
    done.map(drop)
}

/// Waits until the copy is fresh enough for `mode`. A new connection needs that again, because a restarted node has applied less.
pub(in crate::db::session) fn await_fresh(session: &mut Session, mode: ReadMode, deadline: Instant) -> Result<()> {
    let max_age = match mode {
        ReadMode::Bounded(age) => Some(age),
        ReadMode::Leader | ReadMode::Linearizable => None,
    };
    let reads = Arc::clone(&session.reads);
    freshness::prove(&mut Reader { session, deadline }, max_age, &reads.leader_at).map(drop)
}

/// A session that waits for a proof that its local copy is fresh.
struct Reader<'a> {
    session: &'a mut Session,
    deadline: Instant,
}

impl OwnCopy for Reader<'_> {
    fn now(&self) -> BootTime {
        BootTime::now()
    }

    fn shared_proofs(&self) -> Option<&SharedProofs> {
        self.session.copy.index.as_deref().map(ReadIndex::proofs)
    }

    fn is_current(&self, age: Option<Duration>) -> bool {
        self.session.copy.connection.is_current(age)
    }

    fn confirms(&mut self, request: &Request<'_>) -> bool {
        let (deadline, mut is_confirmed) = (self.deadline, false);
        let mut ask = |session: &mut Session| {
            let began = Instant::now();
            if let Response::Index { index: index @ 1.. } = session.copy.connection.ask(request, deadline)? {
                note_proof(session, began);
                let conn = session.copy.connection.conn()?;
                conn.note_applied(index);
                shared_state::watch(conn, deadline).map_err(|broken| not_run(&broken))?;
                conn.note_proof();
                is_confirmed = true;
            }
            Ok(())
        };
        try_stale(self.session, &Statement::READ, &mut Call::Requests(&mut ask), deadline).is_ok() && is_confirmed
    }

    fn connect(&mut self) -> Result<()> {
        connect(self.session, self.deadline).map_err(|error| not_answered(&error))
    }

    fn keep_fresh(&self, max_age: Option<Duration>) {
        self.session
            .copy
            .index
            .iter()
            .for_each(|index| index.keep_fresh(max_age));
    }

    fn catch_up(&mut self, since: BootTime) -> Result<()> {
        match &self.session.copy.index {
            Some(index) => index.catch_up(since, self.session.wake(), self.deadline),
            None => Err(freshness::behind("another process runs it")),
        }
    }
}
