//! Reports a running node's setup, and checks whether its files would let it start again.
//!
//! Only the node's own process has the service's rights. But the event loop must not wait for a disk, so each request gets the
//! last result and its age, and begins the next check on another thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;

use crate::engine::store::files::PAGES;
use crate::error::{Error, Result};
use crate::node::config::{Config, Pools};
use crate::node::directory::files::{INFO, LOCK};
use crate::node::directory::tls_settings;
use crate::sys;
use crate::tls::Tls;
use crate::wire::Setup;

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

    /// Does not block.
    pub(super) fn report(self: &Arc<Self>) -> Setup {
        let (began, problem) = self.last.lock().clone();
        if !self.is_running.swap(true, Ordering::AcqRel) {
            let check = Arc::clone(self);
            if sys::spawn("dqlite-look", move || check.run()).is_err() {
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

    fn run(&self) {
        let began = Instant::now();
        let problem = self.check_access().and_then(|()| self.check_certificates()).err();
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

    fn check_certificates(&self) -> Result<()> {
        match &self.tls {
            Some(tls) => tls.check_files(),
            // The next start uses a certificate that was put there since.
            None => tls_settings::of_directory(&self.dir, &Pools::default()).map(drop),
        }
    }
}
