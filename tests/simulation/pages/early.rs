//! Simulates transactions with an early write lock. The model checks each result at the moment from which its program may trust it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session_rules::transport::Transport as _;

use super::programs::{pause, up_to};
use super::replays::{Call, ORDINARY, PIPELINED, await_base, read_beside, send};
use super::session::{Session, Sql};
use crate::error::{Kind, Result};
use crate::model::{model, stamp};
use crate::wire::When;
use crate::world::{between, chance, election_time, spawn, thread_idle};

const CONSTRAINT: i32 = 19;
const WHOLE: &str = "BEGIN IMMEDIATE";

#[unsafe(no_mangle)]
extern "C" fn start_early_sessions() {
    // Only half of the runs have early sessions. The others leave the write lock to the replays.
    for _ in 0..if chance(500) { 1 + up_to(3) } else { 0 } {
        spawn(|| {
            let mut session = Session::new(Arc::default(), "", &Arc::default());
            loop {
                thread_idle(between(100, election_time() / 4));
                let id = model().begin_as_seen();
                match transact(
                    &mut session,
                    id,
                    [WHOLE, PIPELINED, ORDINARY, ORDINARY][up_to(4) as usize - 1],
                ) {
                    Ok(()) => model().succeed(id),
                    Err(error) if error.kind() == Kind::Unknown => {}
                    Err(_) => model().fail(id),
                }
                session.roll_back(Instant::now());
            }
        });
    }
}

fn transact(session: &mut Session, id: u64, begin: &str) -> Result<()> {
    let is_whole = begin == WHOLE;
    session.call(&Sql::Begin, None, |session| {
        let conn = session.conn()?;
        (conn.committing, conn.when) = (id, if is_whole { When::BeginsWhole } else { When::Always });
        send(session, Call::Begin, begin)
    })?;
    for number in (0..up_to(2)).map(|_| 1 + up_to(4)).collect::<BTreeSet<_>>() {
        let own = if chance(200) { u64::MAX } else { stamp(id, number) };
        let (call, sql) = match chance(400) {
            true => (Call::Get, format!("GET {id} {number}")),
            false => (Call::Set, format!("SET {id} {number} {own}")),
        };
        match session.call(&Sql::Read, None, |session| send(session, call, &sql)) {
            Ok(1) if call == Call::Set => model().write(id, number, own),
            Ok(found) => model().read(id, number, found),
            // The message is the stamp that has caused the violation.
            Err(error) if error.sqlite_code() == CONSTRAINT => {
                model().read(id, number, error.message().parse().unwrap());
                model().check_reads(id);
                if is_whole || chance(500) {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
        if begin == PIPELINED {
            model().check_reads(id);
        } else if begin == ORDINARY && chance(300) {
            read_beside(id);
        }
        if chance(100) {
            pause();
        }
    }
    session.call(&Sql::Commit, None, |session| send(session, Call::Commit, "COMMIT"))?;
    await_base(session)
}
