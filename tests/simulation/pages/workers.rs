//! Simulates the attempts of src/db/session/worker, which pass the pending entries that touch none of their pages.

use std::sync::Arc;
use std::time::Instant;

use dqlitepy_core::freshness::{CommitIndex, OwnCopy, prove};
use dqlitepy_core::pages::{ANY_APPLIED, DatabaseKey, Page};
use dqlitepy_core::variation::keeps;
use dqlitepy_session_rules::transport::{Connection, Transport};

use super::local_reads::Reads;
use super::programs::{pause, up_to};
use super::session::Session;
use crate::client::{Conn, Connector};
use crate::model::{model, size_in, stamp_of};
use crate::page_cache::{Cache, Source, State};
use crate::wire::{Request, Response};
use crate::world::{below, between, chance, reach, spawn, thread_idle, trace};

/// Starts a worker that reads its host's copy or, without `reads_own_copy`, a leader on its host.
pub(super) fn start(connector: Connector, period: u64) {
    spawn(move || {
        let (is_on_copy, reads) = (connector.reads_own_copy, Arc::<Reads>::default());
        let mut session = Session::new(Arc::new(connector), "", &reads);
        let session = if is_on_copy { session.copy() } else { &mut session };
        let mut cache = Cache::default();
        loop {
            thread_idle(between(period / 200, period / 2));
            for _ in 0..up_to(4) {
                if read(session, &mut cache, &reads).is_none() {
                    (session.conn, cache) = (None, Cache::default());
                    break;
                }
                thread_idle(below(300));
            }
        }
    });
}

fn read(session: &mut Session, cache: &mut Cache, reads: &Reads) -> Option<()> {
    let (id, began) = (model().begin(), session.now());
    let link = session.conn().ok()?.link;
    let database = DatabaseKey::of(format!("pages{}", link.history()).as_bytes());
    let snapshot = link.publisher().and_then(|it| it.look(database));
    if let Some((marks, pending)) = snapshot {
        if chance(50) {
            pause();
        }
        let (conn, known) = (session.conn.as_mut()?, cache.state());
        // `PendingPages::spare` must refuse an older state.
        let state = match known.position.index >= pending.applied || (known.position.index != 0 && chance(200)) {
            true => known,
            false => version(conn, cache, ANY_APPLIED)?,
        };
        let pages = read_pages(conn, cache, &state)?;
        let numbers: Vec<u32> = pages.iter().map(|(number, _)| *number).collect();
        if marks.spare(pending, state.position.index, &numbers) {
            if link.settled(true) == 0 {
                reach(c"PENDING_PASSED");
            }
            if let Some(shared) = session.shared_proofs().filter(|_| !keeps("attempt_proves_nothing")) {
                let (asked_at, index) = (began, state.position.index);
                shared.await_index(CommitIndex { asked_at, index }, |_| true).ok()?;
            }
            report(id, &pages);
            return Some(());
        }
        reach(c"PENDING_AWAITED");
    }
    if session.is_on_copy() && (snapshot.is_none() || keeps("proof_before_fallback")) {
        prove(session, None, &reads.leader_at).ok()?;
    }
    // The proof may have opened a new connection.
    let conn = session.conn.as_mut().filter(|conn| conn.link == link)?;
    let state = version(conn, cache, 0)?;
    report(id, &read_pages(conn, cache, &state)?);
    Some(())
}

fn version(conn: &mut Conn, cache: &mut Cache, term: u64) -> Option<State> {
    let known = cache.state();
    let (lineage, index) = (known.position.lineage, known.position.index);
    match conn.call(&Request::Version { lineage, index, term }, Instant::now()) {
        Ok(Response::Version(update)) => Some(cache.learn(&known, Source::OwnCopy, &update)),
        _ => None,
    }
}

/// Returns the numbers and stamps of up to three pages. A query does not depend on the size, so page 1 is not among them.
fn read_pages(conn: &mut Conn, cache: &mut Cache, state: &State) -> Option<Vec<(u32, u64)>> {
    let size = size_in(read_stamp(conn, cache, state, 1)?);
    let numbers = (0..up_to(3)).map(|_| up_to(size)).filter(|number| *number != 1);
    numbers
        .map(|number| Some((number, read_stamp(conn, cache, state, number)?)))
        .collect()
}

fn read_stamp(conn: &mut Conn, cache: &mut Cache, state: &State, number: u32) -> Option<u64> {
    if let Some(page) = cache.get(number, state) {
        return Some(stamp_of(page));
    }
    let request = Request::Fetch {
        lineage: state.position.lineage,
        index: state.position.index,
        term: 0,
        first: number.into(),
        count: 1,
        checksum: 0,
    };
    let Ok(Response::Pages { bytes, .. }) = conn.call(&request, Instant::now()) else {
        return None;
    };
    let pages: &[Page] = bytes.as_chunks().0;
    cache.put(number, pages, state);
    Some(stamp_of(pages.first()?))
}

fn report(id: u64, pages: &[(u32, u64)]) {
    trace(|| format!("the worker's read {id:x} returns {pages:x?}"));
    let mut model = model();
    for (number, stamp) in pages {
        model.read(id, *number, *stamp);
    }
    model.check_reads(id);
}
