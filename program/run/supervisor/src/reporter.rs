//! Passes the folder's events to the log and to systemd.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::Failure;
use dqlitepy_base::report;
use dqlitepy_base::terminal::notify;
use dqlitepy_folder::{Event, Host};
use dqlitepy_serve::Service;

/// How much more time systemd is asked for while files are hashed and imported.
const EXTEND_US: u32 = 3_600_000_000;
/// Hosts that start together may wait so long for each other.
const NORMAL_WAIT: Duration = Duration::from_secs(30);

pub(super) struct Reporter {
    service: Arc<Service>,
    began: Instant,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Reporter {
    /// `wake` makes the main thread ask whether the program has to stop.
    pub(super) fn new(service: &Arc<Service>, wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            service: Arc::clone(service),
            began: Instant::now(),
            wake: Box::new(wake),
        })
    }
}

impl Host for Reporter {
    fn report(&self, event: Event<'_>) {
        match event {
            Event::Examining => notify(&format!("EXTEND_TIMEOUT_USEC={EXTEND_US}\nSTATUS=examining the folder")),
            Event::Waiting(reason) => {
                let level = if self.began.elapsed() < NORMAL_WAIT {
                    log::Level::Info
                } else {
                    log::Level::Warn
                };
                log::log!(level, "waiting {reason}");
                // Otherwise `systemctl start`, and the boot of this host, would wait for the other hosts.
                notify("READY=1\nSTATUS=waiting for the other members");
            }
            // A closed output must not leave the folder half exported.
            Event::Exported(path) => drop(report::line(&format!("wrote {}", path.display()))),
            Event::MustStop => (self.wake)(),
        }
    }

    fn is_stopping(&self) -> bool {
        self.service.is_stopping()
    }

    fn leader(&self) -> Result<String, Failure> {
        self.service.member()
    }
}
