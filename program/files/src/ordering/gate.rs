//! Lets commits wait until the files before them are stored.
//!
//! A change is either in inotify's queue, or the flag is raised, or it is stored: the flag rises before the queue is read. So a
//! process that finds the queue empty, and then the flag lowered, has nothing to wait for.

use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlitepy_folder::{Barrier, Host, Waits, lock};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::fs::inotify::{self, CreateFlags};

use crate::file::volumes::Volumes;
use crate::ordering::order::Order;
use crate::ordering::turns::Turns;

/// The error of a wait at a gate that is not open.
pub(crate) const INACTIVE: &str = "this host no longer stores the program's files";
const NO_LEADER: &str = "files cannot be stored: the cluster has no leader";
/// How long commits, syncs and writers wait for a cluster without a leader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(25);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Gate {
    pub(crate) host: Arc<dyn Host>,
    /// The last sign of a leader.
    last_led: Mutex<Instant>,
    pub(crate) order: Order,
    pub(crate) inotify: OwnedFd,
    pub(crate) volumes: Volumes,
    /// How many files the active host cannot copy safely.
    pub(crate) unsafe_files: AtomicUsize,
    /// Holds one byte while it is raised. A pipe also tells the program's processes when `run` has died.
    flag: (PipeReader, PipeWriter),
    alarm: OwnedFd,
    state: Mutex<State>,
    answered: Condvar,
    waits: Waits,
    /// The thread that stores or mirrors the files has to end.
    pub(crate) is_halted: AtomicBool,
    /// The database may have changed.
    pub(crate) has_news: AtomicBool,
    /// The program has ended, so waiting includes the files that it had kept open.
    pub(crate) is_finishing: AtomicBool,
    /// The active host's database or folder was replaced.
    pub(crate) is_superseded: AtomicBool,
}

#[derive(Default)]
struct State {
    is_open: bool,
    is_raised: bool,
    /// The last ticket that was handed out, the last one with an answer, and the last one whose files are stored.
    asked: u64,
    answered: u64,
    passed: u64,
    problem: Option<String>,
    /// The rename that has to be on record before the next ticket is answered.
    moving: Option<[String; 2]>,
}

impl Gate {
    pub(crate) fn new(host: Arc<dyn Host>) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let gate = Self {
            host,
            last_led: Mutex::new(Instant::now()),
            order: Order::default(),
            volumes: Volumes::new(&inotify)?,
            unsafe_files: AtomicUsize::new(0),
            inotify,
            flag: io::pipe()?,
            alarm: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            state: Mutex::default(),
            answered: Condvar::new(),
            waits: Waits::default(),
            is_halted: AtomicBool::new(false),
            has_news: AtomicBool::new(false),
            is_finishing: AtomicBool::new(false),
            is_superseded: AtomicBool::new(false),
        };
        rustix::io::ioctl_fionbio(&gate.flag.0, true)?;
        gate.set_open(false);
        Ok(gate)
    }

    /// All commits fail at a gate that is not open.
    pub(crate) fn set_open(&self, is_open: bool) {
        let mut state = lock(&self.state);
        (state.is_open, state.problem, state.answered) = (is_open, None, state.asked);
        state.moving = None;
        self.set_flag(&mut state, true);
        self.answered.notify_all();
    }

    fn set_flag(&self, state: &mut State, is_raised: bool) {
        // Neither call can fail: the pipe has both ends, and room for the byte.
        match (std::mem::replace(&mut state.is_raised, is_raised), is_raised) {
            (false, true) => drop((&self.flag.1).write_all(&[0])),
            (true, false) => drop((&self.flag.0).read_exact(&mut [0])),
            _ => {}
        }
    }

    pub(crate) fn raise(&self) {
        self.set_flag(&mut lock(&self.state), true);
    }

    pub(crate) fn lower(&self) {
        self.set_flag(&mut lock(&self.state), false);
    }

    /// Returns the last ticket, and whether its commit still waits.
    pub(crate) fn ticket(&self) -> (u64, bool) {
        let state = lock(&self.state);
        (state.asked, state.asked > state.answered)
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.ticket().1
    }

    /// Lets the commits up to `ticket` pass, or fail with a problem.
    pub(crate) fn answer(&self, ticket: u64, problem: Option<String>) {
        let mut state = lock(&self.state);
        if problem.is_none() {
            state.passed = ticket;
        }
        (state.answered, state.problem) = (ticket.max(state.answered), problem);
        self.answered.notify_all();
    }

    pub(crate) fn problem(&self) -> Option<String> {
        lock(&self.state).problem.clone()
    }

    pub(crate) fn set_problem(&self, problem: Option<String>) {
        lock(&self.state).problem = problem;
    }

    pub(crate) fn moving(&self) -> Option<[String; 2]> {
        lock(&self.state).moving.clone()
    }

    pub(crate) fn wake(&self) {
        let _ = rustix::io::write(&self.alarm, &1_u64.to_ne_bytes());
    }

    /// Waits for `wake`, and if `watches` also for an event.
    pub(crate) fn sleep(&self, longest: Duration, watches: bool) {
        let mut sources = [&self.alarm, &self.volumes.signals[1].0].map(|it| PollFd::new(it, PollFlags::IN));
        let _ = poll(
            &mut sources[..=usize::from(watches)],
            Timespec::try_from(longest).ok().as_ref(),
        );
        let _ = rustix::io::read(&self.alarm, &mut [0_u8; 8]);
    }

    /// Returns true if the thread that stores or mirrors the files has to end.
    pub(crate) fn must_end(&self) -> bool {
        self.is_halted.load(Ordering::SeqCst) || self.host.is_stopping()
    }

    /// Call it after each commit, because probes can time out while an upload fills a slow link.
    pub(crate) fn note_leader(&self) {
        *lock(&self.last_led) = Instant::now();
    }

    /// Repeats `wait`, which gets a timeout, until it has a result. Returns None if it has lacked a leader for too long.
    /// The thread that stores the files cannot set this limit alone: each of its reads may block for a whole timeout.
    pub(crate) fn while_led<T>(&self, wait: impl Fn(Duration) -> Option<T>) -> Option<T> {
        let began = Instant::now();
        let silence = || began.max(*lock(&self.last_led)).elapsed();
        self.waits.during(|| {
            loop {
                if let Some(result) = wait(PROBE_INTERVAL) {
                    return Some(result);
                }
                if silence() >= PROBE_INTERVAL && self.host.leader().is_ok() {
                    self.note_leader();
                } else if silence() >= PATIENCE {
                    log::warn!("{NO_LEADER}");
                    // The next answer clears this problem.
                    lock(&self.state).problem.get_or_insert_with(|| NO_LEADER.to_owned());
                    return wait(Duration::ZERO);
                }
            }
        })
    }

    /// Takes a ticket, and waits for its answer.
    pub(crate) fn queue(&self) -> Result<(), String> {
        let mut state = lock(&self.state);
        state.asked += 1;
        let ticket = state.asked;
        drop(state);
        self.wake();
        let answer = self.while_led(|timeout| self.await_answer(ticket, timeout));
        answer.unwrap_or_else(|| Err(NO_LEADER.to_owned()))
    }

    fn await_answer(&self, ticket: u64, timeout: Duration) -> Option<Result<(), String>> {
        let is_pending = |state: &mut State| state.is_open && state.answered < ticket;
        let waited = self.answered.wait_timeout_while(lock(&self.state), timeout, is_pending);
        let (state, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        (!waited.timed_out()).then(|| match &state.problem {
            _ if state.passed >= ticket => Ok(()),
            Some(problem) => Err(problem.clone()),
            None => Err(INACTIVE.to_owned()),
        })
    }
}

impl Barrier for Gate {
    fn wait(&self) -> Result<(), String> {
        if *self.volumes.has_changed() {
            self.raise();
            return self.queue();
        }
        // Like the queue, the edits are taken only while the flag is raised.
        let is_clear = !self.order.has_edits()
            && rustix::io::ioctl_fionread(&self.inotify) == Ok(0)
            && !lock(&self.state).is_raised;
        if is_clear { Ok(()) } else { self.queue() }
    }

    fn announce_rename(&self, paths: Option<[&str; 2]>) -> Result<(), String> {
        lock(&self.state).moving = paths.map(|paths| paths.map(str::to_owned));
        // The rename gives its turn up while it waits for a cut.
        self.order.update(|turns| turns.end(0));
        let stored = self.queue();
        if self.while_led(|timeout| self.order.begin(false, timeout)) == Some(true) {
            return stored;
        }
        self.order.update(Turns::resume_to_end);
        stored.and(Err(NO_LEADER.to_owned()))
    }

    fn signals(&self) -> [BorrowedFd<'_>; 2] {
        [self.volumes.signals[0].0.as_fd(), self.flag.0.as_fd()]
    }

    fn longest_wait(&self) -> Duration {
        self.waits.longest()
    }
}
