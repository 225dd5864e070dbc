//! Reports each failed operation on a data directory: in the log, in a counter, and in the state of the disk.
//!
//! Many parts of a node know only the directory's path, so that is how a report finds its node.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlitepy_core::store::{Fault, Store};
use parking_lot::Mutex;

use crate::fork::PerProcess;
use crate::log;
use crate::pages::{DiskState, PAGE_SIZE};

/// A failure shows in the disk's state for at least this long, so that a disk which fails now and then does not look healthy.
const SHOWN_FOR: Duration = Duration::from_secs(10);
const PROBE: &str = "tmp-probe";

static NODES: PerProcess<Mutex<Vec<Weak<Failures>>>> = PerProcess::new();

pub struct Failures {
    dir: PathBuf,
    store: Weak<Store>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    count: u64,
    /// How often each operation has failed with each errno since the disk last recovered.
    repeats: BTreeMap<(&'static str, Option<i32>), u64>,
    /// The time of the last failure, until the disk has recovered.
    last: Option<Instant>,
}

/// Reports that `verb` has failed for the file `name` in `dir`. Without a node there, only the caller's error says so.
pub fn report(dir: &Path, verb: &'static str, name: &str, error: &io::Error) {
    Failures::of(dir).inspect(|it| it.add(verb, name, error, true));
}

/// Like `report`, where `store::space` handles a full disk and knows when it has room again.
pub fn report_growth(dir: &Path, verb: &'static str, name: &str, error: &io::Error) {
    Failures::of(dir).inspect(|it| it.add(verb, name, error, error.kind() != io::ErrorKind::StorageFull));
}

/// Returns true for the errors with which a kernel, a file system or a sandbox refuses an optional call.
pub fn is_unsupported(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOSYS | libc::EOPNOTSUPP | libc::EINVAL | libc::EPERM)
    )
}

impl Failures {
    pub(super) fn new(dir: &Path, store: &Arc<Store>) -> Arc<Self> {
        let failures = Arc::new(Self {
            dir: dir.to_owned(),
            store: Arc::downgrade(store),
            seen: Mutex::default(),
        });
        let mut nodes = NODES.get().lock();
        nodes.retain(|it| it.strong_count() > 0);
        nodes.push(Arc::downgrade(&failures));
        failures
    }

    /// A failed node is never freed, so the newest one counts.
    fn of(dir: &Path) -> Option<Arc<Self>> {
        NODES
            .get()
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .rfind(|it| it.dir == dir)
    }

    pub fn count(&self) -> u64 {
        self.seen.lock().count
    }

    fn add(&self, verb: &'static str, name: &str, error: &io::Error, sets_state: bool) {
        let mut seen = self.seen.lock();
        seen.count += 1;
        if sets_state {
            seen.last = Some(Instant::now());
            self.set_state(match Fault::of_write(error) {
                Fault::DiskFull => DiskState::Full,
                _ => DiskState::Failing,
            });
        }
        let repeats = seen.repeats.entry((verb, error.raw_os_error())).or_default();
        *repeats += 1;
        // Raft tries again with every heartbeat.
        if repeats.is_power_of_two() {
            let dir = self.dir.display();
            log::warn(format_args!(
                "{dir}: {verb} {name} failed: {error}. This is failure {repeats} of its kind"
            ));
        }
    }

    fn set_state(&self, state: DiskState) {
        self.store.upgrade().inspect(|store| store.note_directory(state));
    }

    /// Ends the state of a failure if the disk stores a test file. A node that is not ready may get no write that would show it.
    pub(super) fn check_recovery(&self) {
        let Some(last) = self.seen.lock().last.filter(|last| last.elapsed() >= SHOWN_FOR) else {
            return;
        };
        let path = self.dir.join(PROBE);
        let written =
            File::create_new(&path).and_then(|mut file| file.write_all(&[1; PAGE_SIZE]).and_then(|()| file.sync_all()));
        if let Err(error) = written.and(fs::remove_file(path)) {
            return self.add("writing", PROBE, &error, true);
        }
        let mut seen = self.seen.lock();
        if seen.last.take_if(|newest| *newest == last).is_some() {
            seen.repeats.clear();
            self.set_state(DiskState::Ok);
        }
    }
}
