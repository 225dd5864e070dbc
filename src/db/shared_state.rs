//! Lets a client on a node's host detect database changes without sending a request. The client reads the node's shared
//! memory instead (docs/internals/adr/0018).

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use crate::client::{Broken, Conn, Published, SharedMemory};
use crate::engine::visit::shared_state::Segment;
use crate::pages::{DatabaseKey, Pending, PendingPages, Seen, SharedState};
use crate::sys;
use crate::wire::Location;

/// Attaches `conn` to the shared memory of the connected node, if this process can read that memory. `Conn::unchanged_version` and
/// `Conn::is_current` then need no request.
pub(super) fn watch(conn: &mut Conn, deadline: Instant) -> Result<(), Broken> {
    if !conn.may_locate_shared_state() {
        return Ok(());
    }
    let asked_at = now();
    let Some(location) = conn.locate_shared_state(deadline)? else {
        return Ok(());
    };
    // A time namespace gives a process another clock.
    if (asked_at..=now()).contains(&location.time)
        && let Some(state) = Segment::open(location.state, location.token, location.user)
    {
        conn.watch(Box::new(Segments {
            location,
            state,
            pending: OnceLock::new(),
        }));
    }
    Ok(())
}

struct Segments {
    location: Location,
    state: Segment<SharedState>,
    /// Attached when a read first meets a pending entry. None if the node has no such segment, or belongs to another user.
    pending: OnceLock<Option<Segment<PendingPages>>>,
}

impl Segments {
    fn pending_pages(&self) -> Option<&PendingPages> {
        let Location { token, user, .. } = self.location;
        let open = || Segment::open(self.location.pending?, token, user);
        self.pending.get_or_init(open).as_ref().map(Segment::content)
    }
}

impl SharedMemory for Segments {
    fn index(&self, wanted: Published, patience: Duration) -> Option<u64> {
        let state = self.state.content();
        let current = || when_idle(patience, || state.look(now()));
        match wanted {
            Published::Current => current(),
            Published::Within(age) => {
                let since = sys::since_boot().saturating_sub(age).as_millis() as u64;
                state.applied_since(since).or_else(current)
            }
            Published::Applied => when_idle(patience, || state.applied()),
        }
    }

    fn pending(&self, database: DatabaseKey, patience: Duration) -> Option<Pending> {
        let pages = self.pending_pages()?;
        when_idle(patience, || pages.look(self.state.content(), database, now()))
    }

    fn spares(&self, pending: Pending, index: u64, pages: &[u32]) -> bool {
        self.pending_pages().is_some_and(|it| it.spare(pending, index, pages))
    }
}

fn when_idle<T>(patience: Duration, look: impl Fn() -> Seen<T>) -> Option<T> {
    let mut began = None;
    loop {
        match look() {
            Seen::Current(found) => return Some(found),
            // The node may need this very processor to finish.
            Seen::Changing if began.get_or_insert_with(Instant::now).elapsed() < patience => thread::yield_now(),
            Seen::Changing | Seen::Unknown => return None,
        }
    }
}

fn now() -> u64 {
    sys::since_boot().as_millis() as u64
}
