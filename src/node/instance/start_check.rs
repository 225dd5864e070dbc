//! Reports a running node's setup, and checks whether it could start again and connect to the other members.
//!
//! Only the node's own process has the service's rights. But the event loop must not wait for a disk, so each request gets the
//! last result and its age, and begins the next check on another thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use crate::engine::store::files::PAGES;
use crate::error::{Error, Result};
use crate::net::{self, Address};
use crate::node::config::{Config, Pools};
use crate::node::directory::files::{INFO, LOCK};
use crate::node::directory::tls_settings;
use crate::sys;
use crate::tls::Tls;
use crate::wire::Setup;

/// The shortest interval between two checks. It limits the cost of programs that ask for the status in a loop.
const PAUSE: Duration = Duration::from_millis(50);
/// `dqlitepy status` waits 3 s, for the end of one check and for the whole next one.
const HANDSHAKE: Duration = Duration::from_millis(750);

pub(super) struct StartCheck {
    voters: u64,
    cluster: Vec<String>,
    dir: PathBuf,
    tls: Option<Arc<Tls>>,
    is_running: AtomicBool,
    /// When the last complete check began, and what it found.
    last: Mutex<(Option<Instant>, Option<String>)>,
}

impl StartCheck {
    pub(super) fn new(config: &Config, dir: PathBuf) -> Arc<Self> {
        Arc::new(Self {
            voters: config.options.targets.voters as u64,
            cluster: config.cluster.iter().map(ToString::to_string).collect(),
            dir,
            tls: config.tls.clone(),
            is_running: AtomicBool::new(false),
            last: Mutex::default(),
        })
    }

    /// Does not block. `others` are the other members.
    pub(super) fn report(self: &Arc<Self>, others: Vec<Address>) -> Setup {
        let (began, problem) = self.last.lock().clone();
        if began.is_none_or(|it| it.elapsed() >= PAUSE) && !self.is_running.swap(true, Ordering::AcqRel) {
            let check = Arc::clone(self);
            if sys::spawn("dqlite-look", move || check.run(others)).is_err() {
                self.is_running.store(false, Ordering::Release);
            }
        }
        Setup {
            voters: self.voters,
            cluster: self.cluster.clone(),
            validity: self.tls.as_deref().map(Tls::validity),
            checked_ms_ago: began.map(|it| it.elapsed().as_millis() as u64),
            problem,
        }
    }

    fn run(&self, others: Vec<Address>) {
        let began = Instant::now();
        let problem = self.check_access().and_then(|()| self.check_certificates(others)).err();
        *self.last.lock() = (Some(began), problem.map(|it| it.message().to_owned()));
        self.is_running.store(false, Ordering::Release);
    }

    /// A running node has these files open or has read them, so it does not notice a new owner or mode.
    fn check_access(&self) -> Result<()> {
        let (read, write) = (Access::READ_OK, Access::READ_OK | Access::WRITE_OK);
        for (name, access) in [("", write), (LOCK, write), (PAGES, write), (INFO, read)] {
            let path = self.dir.join(name);
            if accessat(CWD, &path, access, AtFlags::EACCESS) == Err(Errno::ACCESS) {
                return Err(Error::invalid(format!("{}: {}", path.display(), Errno::ACCESS)));
            }
        }
        Ok(())
    }

    fn check_certificates(&self, others: Vec<Address>) -> Result<()> {
        match &self.tls {
            Some(tls) => tls.check_files().and_then(|()| check_trust(tls, others)),
            // The next start uses a certificate that was put there since.
            None => tls_settings::of_directory(&self.dir, &Pools::default()).map(drop),
        }
    }
}

/// Raft connections outlive the certificates with which they began, so only a new handshake shows that a renewal has the wrong
/// authority or name. A member that does not answer is no fault of this node.
fn check_trust(tls: &Arc<Tls>, others: Vec<Address>) -> Result<()> {
    let deadline = Instant::now() + HANDSHAKE;
    let dial = |other: Address| {
        let tls = Arc::clone(tls);
        sys::spawn("dqlite-probe", move || {
            let error = net::dial_secured(&other, Some(&tls), deadline).err()?.error;
            net::is_tls_mismatch(&error).then(|| error.at(format!("connecting to {other}")))
        })
    };
    let threads: Vec<_> = others.into_iter().flat_map(dial).collect();
    let refusals: Vec<_> = threads.into_iter().filter_map(|it| it.join().ok()?).collect();
    refusals.into_iter().next().map_or(Ok(()), Err)
}
