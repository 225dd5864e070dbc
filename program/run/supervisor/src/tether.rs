//! Has the kernel kill the program's processes if the reaper is killed, also together with `run`.
//!
//! One tripwire covers a process group with its future members. A search finds the other groups, and the single processes in the
//! session of a terminal, whose groups may have other members.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dqlitepy_base::failure::Result;
use dqlitepy_mount::Tripwire;
use dqlitepy_serve::lock;
use rustix::process::{getpid, setsid};

use super::descendants::has_foreign_proc;
use super::periodic::Periodic;

/// The pause between two searches grows from the first to the second, because most processes begin early.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_secs(1)];

/// Dropping it releases the processes.
pub(super) struct Tether {
    wires: Arc<Mutex<Option<BTreeMap<i32, Tripwire>>>>,
    _own: Option<Tripwire>,
    _search: Periodic,
}

impl Tether {
    /// Precedes the program's start. The program stays in the group of `run` only if that has a terminal.
    pub(super) fn new() -> Result<Self> {
        let (own, wires) = (getpid().as_raw_pid(), Arc::new(Mutex::new(Some(BTreeMap::new()))));
        let outer = group_and_session(own)
            .filter(|_| !has_foreign_proc())
            .map(|[_, session]| session);
        let has_group = File::open("/dev/tty").is_err() && setsid().is_ok();
        let (shared, mut pause) = (Arc::clone(&wires), PAUSES[0]);
        let search = Periodic::start("tether", pause, move || {
            if let (Some(wires), Some(outer)) = (&mut *lock(&shared), outer) {
                let mut former = std::mem::take(wires);
                let arm = |target| {
                    Some((
                        target,
                        former.remove(&target).or_else(|| Tripwire::new(target, None).ok())?,
                    ))
                };
                wires.extend(targets(own, outer).into_iter().filter_map(arm));
            }
            pause = PAUSES[1].min(pause * 3 / 2);
            pause
        })?;
        Ok(Self {
            wires,
            _own: has_group.then(|| Tripwire::new(-own, None).ok()).flatten(),
            _search: search,
        })
    }
}

impl Drop for Tether {
    fn drop(&mut self) {
        lock(&self.wires).take();
    }
}

fn group_and_session(process: i32) -> Option<[i32; 2]> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(2);
    Some([fields.next()?.parse().ok()?, fields.next()?.parse().ok()?])
}

/// Reads only the descendants' own entries, because a host may have thousands of other processes.
fn targets(own: i32, outer_session: i32) -> BTreeSet<i32> {
    let (mut found, mut parents) = (BTreeSet::new(), vec![own]);
    while let Some(parent) = parents.pop() {
        for thread in fs::read_dir(format!("/proc/{parent}/task"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            for child in children.split_whitespace().filter_map(|it| it.parse().ok()) {
                parents.push(child);
                found.extend(
                    group_and_session(child)
                        .map(|[group, session]| if session == outer_session { child } else { -group }),
                );
            }
        }
    }
    found.remove(&-own);
    found
}
