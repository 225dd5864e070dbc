//! Lets a client on a node's host detect database changes without sending a request. The client reads the node's shared
//! memory instead (docs/internals/adr/0018).

use std::thread;
use std::time::{Duration, Instant};

use crate::client::{Broken, Conn, Published};
use crate::engine::visit::shared_state::Segment;
use crate::pages::Seen;
use crate::sys;

/// How long a client waits for the node to finish updating its shared memory. After that, the client sends a request instead.
///
/// While the node handles a request, it marks its shared memory as being updated. If clients did not wait, each request would
/// therefore cause other clients to send requests too.
const LONGEST_WAIT: Duration = Duration::from_micros(50);

/// Attaches `conn` to the shared memory of the connected node, if this process can read that memory. `Conn::unchanged_version` and
/// `Conn::is_current` then need no request.
pub(super) fn watch(conn: &mut Conn, deadline: Instant) -> Result<(), Broken> {
    if !conn.may_locate_shared_state() {
        return Ok(());
    }
    let asked_at = now();
    let Some([id, token, user, time]) = conn.locate_shared_state(deadline)? else {
        return Ok(());
    };
    // A time namespace gives a process another clock.
    if (asked_at..=now()).contains(&time)
        && let Some(segment) = Segment::open(id, token, user)
    {
        conn.watch(Box::new(move |wanted| {
            let state = segment.state();
            let current = || when_idle(|| state.look(now()));
            match wanted {
                Published::Current => current(),
                Published::Within(age) => {
                    let since = sys::since_boot().saturating_sub(age).as_millis() as u64;
                    state.applied_since(since).or_else(current)
                }
                Published::Applied => when_idle(|| state.applied()),
            }
        }));
    }
    Ok(())
}

fn when_idle(look: impl Fn() -> Seen) -> Option<u64> {
    let mut began = None;
    loop {
        match look() {
            Seen::Current(index) => return Some(index),
            // The node may need this very processor to finish.
            Seen::Changing if began.get_or_insert_with(Instant::now).elapsed() < LONGEST_WAIT => thread::yield_now(),
            Seen::Changing | Seen::Unknown => return None,
        }
    }
}

fn now() -> u64 {
    sys::since_boot().as_millis() as u64
}
