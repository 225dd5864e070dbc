//! Gives the library's read path, `freshness::prove`, a simulated clock and simulated connections.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use dqlitepy_core::freshness::{BootTime, CommitIndex, LatestBootTime, OwnCopy, SharedProofs, behind};
use dqlitepy_session_rules::transport::{Connection, Transport};

use super::session::{Session, TRIES};
use crate::client::Conn;
use crate::error::Result;
use crate::wire::{Request, Response};
use crate::world::{
    Link, applied_by_follower, below, between, chance, election_time, host_time, process_of, thread_sleep,
};

/// The state that the sessions of one handle share.
#[derive(Default)]
pub(crate) struct Reads {
    pub(super) leader_at: LatestBootTime,
}

/// The state that all readers in a node's process share. They outlive a restart of its engine.
#[derive(Default)]
pub(crate) struct ReadIndex {
    proofs: SharedProofs,
    answer: Cell<Option<CommitIndex>>,
    conn: RefCell<Option<Conn>>,
    engine: Cell<usize>,
}

fn now(home: u32) -> BootTime {
    BootTime::new(Duration::from_nanos(host_time(home)))
}

impl ReadIndex {
    fn ask_leader(&self, home: u32) -> Option<CommitIndex> {
        let asked_at = now(home);
        let mut conn = self
            .conn
            .take()
            .or_else(|| Link::open(0, false, false).map(Conn::new))?;
        let request = Request::Index {
            member: home.into(),
            applied: applied_by_follower(home),
            listen_ms: 0,
        };
        let Ok(Response::Index { index }) = conn.call(&request, Instant::now()) else {
            return None;
        };
        self.conn.replace(Some(conn));
        self.answer.set(Some(CommitIndex { asked_at, index }));
        self.answer.get()
    }
}

impl OwnCopy for Session {
    fn now(&self) -> BootTime {
        now(self.connector.home)
    }

    fn shared_proofs(&self) -> Option<&SharedProofs> {
        let (index, engine) = (self.connector.index.as_ref()?, process_of(self.connector.home));
        if index.engine.replace(engine) != engine {
            index.proofs.forget(self.now());
            index.answer.set(None);
        }
        Some(&index.proofs)
    }

    fn is_current(&self, age: Option<Duration>) -> bool {
        self.conn.as_ref().is_some_and(|conn| conn.link.is_current(age))
    }

    fn confirms(&mut self, request: &Request<'_>) -> bool {
        // Refusals are rare otherwise.
        if chance(200) {
            thread_sleep(below(500));
            return false;
        }
        match self.conn().map(|conn| conn.call(request, Instant::now())) {
            Ok(Ok(answer)) => matches!(answer, Response::Index { index: 1.. }),
            _ => {
                self.conn = None;
                false
            }
        }
    }

    fn connect(&mut self) -> Result<()> {
        self.conn().map(drop).map_err(|_| behind("it does not answer"))
    }

    /// The questions of other readers have the effect of the background thread.
    fn keep_fresh(&self, _: Option<Duration>) {}

    fn catch_up(&mut self, since: BootTime) -> Result<()> {
        let (home, index) = (self.connector.home, self.connector.index.as_ref().unwrap());
        let known = index.answer.get().filter(|answer| answer.covers(since));
        let answer = known.or_else(|| index.ask_leader(home));
        let answer = answer.ok_or_else(|| behind("there is no leader"))?;
        index.proofs.await_index(answer, |index| {
            for _ in (0..TRIES).take_while(|_| applied_by_follower(home) < index) {
                thread_sleep(between(100, election_time() / 4));
            }
            applied_by_follower(home) >= index
        })
    }
}
