//! Stops a shared node in order when its process exits without closing it, as the workers of web servers do.
//!
//! The C library runs the handler after an interpreter's own exit handlers and finalizers. It closes no handle: if a later handler
//! still uses one, the keeper starts the node again.

use std::sync::{Arc, Weak, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::fork::PerProcess;
use crate::node::handle::keeper::Keeper;
use crate::node::handle::keeper::open_reads::Leaving;
use crate::node::instance::end_of_drain;
use crate::{limits, log, sys};

/// Is None until this process has registered the handler.
static KEEPERS: PerProcess<Mutex<Option<Vec<Weak<Keeper>>>>> = PerProcess::new();

pub(super) fn register(keeper: &Arc<Keeper>) {
    let mut keepers = KEEPERS.get().lock();
    let keepers = keepers.get_or_insert_with(|| {
        sys::at_exit(on_exit);
        Vec::new()
    });
    keepers.retain(|it| it.strong_count() > 0);
    keepers.push(Arc::downgrade(keeper));
}

extern "C" fn on_exit() {
    // Nobody is left to hear of a panic.
    let _ = std::panic::catch_unwind(stop_nodes);
}

fn stop_nodes() {
    let keepers = KEEPERS.get().lock().take().unwrap_or_default();
    let limit = Instant::now() + limits::STOP.get();
    crate::db::report_worker_reads(limit);
    let keepers: Vec<_> = keepers.iter().filter_map(Weak::upgrade).collect();
    wait_for_reads(&keepers, end_of_drain(limit));
    let deadline = end_of_drain(limit);
    let (stopping, stopped) = mpsc::channel::<()>();
    // The extension's transactions continue after a takeover, so a node needs a clean stop only if it has handles.
    let (keepers, of_extension): (Vec<_>, Vec<_>) = keepers.into_iter().partition(|it| it.claims.sees_handles());
    let partners: Vec<_> = of_extension.iter().map(|it| it.withdraw_extension()).collect();
    for (keeper, partner) in of_extension.into_iter().zip(partners) {
        if let Some(partner) = partner.filter(|_| !keeper.claims.sees_extension()) {
            spawn_stop(&stopping, move || keeper.hand_over_if_last(&partner, deadline));
        } else if leads_others(&keeper) {
            // An election would delay the other hosts' writers, and could fail the one that has the write lock.
            spawn_stop(&stopping, move || {
                if let Ok(running) = keeper.node.running() {
                    running.give_lead_away(limit);
                }
            });
        }
    }
    // All of them first, because several may share a directory. The extension's keeper matters only if it runs the node.
    let departs = |it: &Keeper| !it.is_leaving() && (it.handle.get().is_some() || it.has_node());
    let partners: Vec<_> = keepers
        .iter()
        .map(|it| departs(it).then(|| it.announce_departure())?)
        .collect();
    for (keeper, partner) in keepers.into_iter().zip(partners) {
        if keeper.node.instance().is_some() || partner.is_some() {
            spawn_stop(&stopping, move || {
                if let Some(partner) = partner {
                    keeper.hand_over_if_last(&partner, deadline);
                }
                drop(keeper.node.instance().map(|_| keeper.node.stop()));
            });
        }
    }
    drop(stopping);
    let _ = stopped.recv_timeout(deadline.saturating_duration_since(Instant::now()));
}

/// Waits only for other processes, because the reads of this one end with it.
fn wait_for_reads(keepers: &[Arc<Keeper>], deadline: Instant) {
    keepers.iter().for_each(|it| it.reads.end());
    let leaving: Vec<_> = keepers.iter().filter_map(|it| Leaving::announce(it)).collect();
    leaving.iter().for_each(|it| it.wait_for_reads(deadline));
    // Keep the claims until the process has ended, because the extension's node answers until then.
    std::mem::forget(leaving);
}

fn leads_others(keeper: &Keeper) -> bool {
    let node = keeper.node.instance();
    node.is_some_and(|it| it.callbacks().reads().leads() && !it.callbacks().others().is_empty())
}

/// Runs `stop` on a thread, which holds a copy of `stopping` until it ends.
fn spawn_stop(stopping: &mpsc::Sender<()>, stop: impl FnOnce() + Send + 'static) {
    // The callback's interpreter or data may be gone.
    let _ = log::remove_within(Duration::ZERO);
    let stopping = stopping.clone();
    // Without a thread, the node ends as in a crash.
    let _ = sys::spawn("dqlite-stop", move || {
        stop();
        drop(stopping);
    });
}
