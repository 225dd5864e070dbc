//! Runs the log store on a simulated disk, in one thread, for its model test and for the cluster simulator.

mod disk;

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::LogStore;
use super::disk::Files;
use super::loading::{Loaded, Trailing};
use super::queue::{Append, Queue, Step};
use super::segments::Job;
use super::snapshots::NewSnapshot;
use super::trailer::Content;
pub use disk::{Image, SimulatedDisk, State};
pub use dqlitepy_random::Random;

/// The status of everything that fails.
pub const FAILED: i32 = 1;

#[derive(Default)]
pub struct Snapshot {
    pub term: u64,
    pub index: u64,
    pub id: u64,
    pub trailing: u64,
    pub configuration: Vec<u8>,
    pub configuration_index: u64,
    pub data: Vec<u8>,
}

enum Work {
    Write(usize, Vec<u8>),
    Job(Job),
}

/// Takes the place of the event loop and the threads. Work is done at one step, and its result arrives at a later one.
pub struct Process<A> {
    pub store: LogStore,
    pub queue: Queue<A>,
    pub is_closed: bool,
    /// The work that has begun, with its status once it is done.
    running: Vec<(Work, Option<i32>)>,
    snapshot: Snapshot,
    random: Random,
}

impl<A: Append> Process<A> {
    pub fn start(
        disk: &SimulatedDisk,
        trailing: Trailing,
        wish: Option<bool>,
        mut random: Random,
    ) -> io::Result<(Self, Loaded)> {
        let store = LogStore::new(Arc::new(disk.clone()));
        store.remove_drafts()?;
        let loaded = store.load(|_| trailing, random.below(u64::MAX))?;
        store.take_over(&loaded.start)?;
        let packs = store.choose_format(&loaded.start, wish)?;
        let queue = Queue::new(
            loaded.start.next_index,
            512 << random.below(2),
            disk.segment_size(),
            packs,
        );
        let process = Self {
            store,
            queue,
            is_closed: false,
            running: Vec::new(),
            snapshot: Snapshot::default(),
            random,
        };
        Ok((process, loaded))
    }

    pub fn put(&mut self, snapshot: Snapshot) {
        self.queue.snapshot(snapshot.index, snapshot.trailing == 0);
        self.snapshot = snapshot;
    }

    /// Begins all work that the queue allows. Returns true if any is running.
    pub fn begin_work(&mut self) -> Result<bool, &'static str> {
        while let Some(step) = self.queue.next_step() {
            match step {
                Step::Write { offset, size } => {
                    let mut buffer = vec![0xee; size];
                    let filled = self.queue.fill(&mut buffer)?;
                    buffer.truncate(filled);
                    self.running.push((Work::Write(offset, buffer), None));
                }
                Step::Run(job) => self.running.push((Work::Job(job), None)),
                Step::Closed => self.is_closed = true,
            }
        }
        Ok(!self.running.is_empty())
    }

    /// Does one piece of work, or delivers one result. Returns the status of a snapshot that has ended.
    pub fn advance(&mut self) -> Result<Option<i32>, &'static str> {
        if self.running.is_empty() || self.random.chance(100) {
            let _ = self.store.recorder.write(self.random.chance(300));
            return Ok(None);
        }
        let at = self.random.below(self.running.len() as u64) as usize;
        match self.running.swap_remove(at) {
            (mut work, None) => {
                let status = self.perform(&mut work).map_or(FAILED, |()| 0);
                self.running.push((work, Some(status)));
            }
            (Work::Write(_, buffer), Some(status)) => self.queue.write_ended(&buffer, status, &self.store.recorder),
            (Work::Job(job), Some(status)) => {
                let of_snapshot = matches!(job, Job::Snapshot).then_some(status);
                return self.queue.job_ended(job, status).map(|()| of_snapshot);
            }
        }
        Ok(None)
    }

    fn perform(&self, work: &mut Work) -> io::Result<()> {
        match work {
            Work::Write(offset, buffer) => self
                .queue
                .file()
                .ok_or(ErrorKind::NotFound)?
                .write_at(&[buffer], *offset as u64),
            Work::Job(Job::Snapshot) => {
                let Snapshot {
                    term,
                    index,
                    id,
                    trailing,
                    ref configuration,
                    configuration_index,
                    ref data,
                } = self.snapshot;
                let mut content = Content::default();
                content.add(data);
                let snapshot = NewSnapshot {
                    term,
                    index,
                    id,
                    configuration,
                    configuration_index,
                    content,
                    trailing,
                };
                self.store.store_snapshot(&snapshot, |draft| draft.write([&data[..]]))
            }
            Work::Job(job) => self.store.run(job),
        }
    }
}
