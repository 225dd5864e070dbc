//! Starts the parts that serve a folder on one host.

use std::sync::{Arc, Mutex, OnceLock};

use dqlitepy::Node;
use dqlitepy_base::failure::Result;

use crate::alarms::Alarms;
use crate::answers::Answers;
use crate::direct::Direct;
use crate::folder::Folder;
use crate::guard::Guard;
use crate::host::{Host, Options, lock};
use crate::lent::RecordLocks;
use crate::ordinary::{Barrier, Databases};
use crate::outside::Outside;
use crate::record::Record;
use crate::rule::Rule;
use crate::socket::Socket;
use crate::{fence, first_start, upkeep};

/// A folder that is ready for the program. Its threads end when the host stops.
pub struct Served {
    folder: Arc<Folder>,
    answers: Arc<Answers>,
    pub record: Record,
}

impl Served {
    /// Waits for a leader, imports the files in the folder, places the placeholders, and listens for the preloaded library.
    pub fn start(host: Arc<dyn Host>, node: &Arc<Node>, rule: Rule, options: Options) -> Result<Self> {
        let record = Record::new(&rule.directory, &rule.shown)?;
        let catalog = first_start::open_catalog(&*host, node, true)?;
        let alarms = Alarms::new(Arc::clone(&host));
        let folder = Arc::new(Folder::new(
            rule,
            catalog,
            alarms,
            host,
            &options.address,
            options.files.clone(),
        )?);
        if options.is_waiting {
            fence::WAITING.clone_into(&mut lock(&folder.fence));
        }
        // `export` needs it as soon as the first file is replaced.
        record.write(&folder.rule.directory)?;
        first_start::prepare(&folder, &options)?;
        let jobs = upkeep::start(&folder, options.keep_deleted)?;
        let guard = Guard::start(Arc::clone(&folder), jobs)?;
        let answers = Arc::new(Answers {
            folder: Arc::clone(&folder),
            guard,
            outside: Outside::new(&folder),
            settings: options.extension,
            barrier: OnceLock::new(),
            closed: Mutex::default(),
            snapshots: Default::default(),
            record_locks: RecordLocks::default(),
            replacements: Default::default(),
        });
        let socket = Socket {
            folder: Arc::clone(&folder),
            answers: Arc::clone(&answers),
            record: record.clone(),
        };
        socket.listen()?;
        Ok(Self {
            folder,
            answers,
            record,
        })
    }

    /// Sets the fence of the changes that this host's files cause without a request. `fence::WAITING` postpones imports.
    pub fn set_fence(&self, fence: &str) {
        fence.clone_into(&mut lock(&self.folder.fence));
        self.answers.guard.repeat_jobs();
    }

    pub fn outside(&self) -> Arc<Outside> {
        Arc::clone(&self.answers.outside)
    }

    pub fn direct(&self) -> Direct {
        Direct::new(&self.answers)
    }

    pub fn databases(&self) -> Databases {
        Databases(Arc::clone(&self.folder), Arc::clone(&self.answers.guard))
    }

    /// Makes the commits of all later connections wait for their files.
    pub fn set_barrier(&self, barrier: Arc<dyn Barrier>) {
        let _ = self.answers.barrier.set(barrier);
    }

    pub fn barrier(&self) -> Option<Arc<dyn Barrier>> {
        self.answers.barrier.get().cloned()
    }

    /// Waits at that barrier, if there is one.
    pub fn await_files(&self) -> std::result::Result<(), String> {
        self.answers.barrier.get().map_or(Ok(()), |barrier| barrier.wait())
    }

    /// Returns why the program has to be killed, if it has.
    pub fn reason_to_stop(&self) -> Option<String> {
        self.folder.alarms.reason_to_stop()
    }

    /// Examines what the program has left in the folder. Call it when the program has ended.
    pub fn finish(&self) {
        self.answers.finish();
    }
}
