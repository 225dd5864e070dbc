//! Runs the program below its reaper: passes signals on, and waits for its end.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGTSTP};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::countdown::Countdown;
use super::descendants;
use super::options::Stage;
use super::parts::Environment;
use super::program::{self, ENDING};
use super::reaper;
use super::status::Exit;

/// How often `must_end` is asked without an event.
const CHECK: Duration = Duration::from_secs(5);

/// A signal for the program, or None to look at the state again.
type Event = Option<i32>;

pub(super) struct Supervisor {
    events: Receiver<Event>,
    sender: Sender<Event>,
    program_runs: Arc<AtomicBool>,
    /// The signal that came while no program ran, or 0.
    interruption: Arc<AtomicI32>,
    departure: Arc<Departure>,
    has_node: bool,
    /// The limit on file descriptors before the node raises it. A program that calls `select` depends on it.
    descriptors: u64,
}

/// Tells the end of `run` from a mere end of its program.
#[derive(Default)]
struct Departure {
    outlasts_program: AtomicBool,
    /// An instance has started, and what it leaves is not stored yet. A signal must not interrupt that.
    has_instance: AtomicBool,
    /// The reaper has sent SIGTERM to processes that are still there.
    has_leftovers: AtomicBool,
    /// The signal that has asked `run` or its program to end, or 0.
    signal: AtomicI32,
}

impl Supervisor {
    /// Begins to handle signals. While no program runs, the first ending one calls `interrupt`, and the second ends the process.
    pub(super) fn new(has_node: bool, interrupt: impl Fn() + Send + 'static) -> Result<Self> {
        let failed = |error: std::io::Error| Failure::new(format!("listening for signals: {error}"));
        // Ctrl-Z would stop the node too, and the cluster would lack a member.
        let wanted = program::forwarded_signals()
            .chain(has_node.then_some(SIGTSTP))
            .chain([SIGCHLD, reaper::LEFTOVERS.as_raw()]);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(wanted).map_err(failed)?;
        let (sender, events) = mpsc::channel();
        let (program_runs, interruption) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI32::new(0)));
        let shared = (sender.clone(), Arc::clone(&program_runs), Arc::clone(&interruption));
        let departure = Arc::<Departure>::default();
        let noted = Arc::clone(&departure);
        let listen = move || {
            let (sender, program_runs, interruption) = shared;
            for info in signals.forever() {
                let signal = info.si_signo;
                if signal == reaper::LEFTOVERS.as_raw() {
                    noted.has_leftovers.store(true, Ordering::SeqCst);
                    let _ = sender.send(None);
                    continue;
                }
                let outlasts_program = noted.outlasts_program.load(Ordering::SeqCst);
                // A reload of the service must not end a waiting host.
                let is_ending = ENDING.contains(&signal) && !(outlasts_program && signal == SIGHUP);
                if is_ending && signal != SIGHUP {
                    noted.signal.store(signal, Ordering::SeqCst);
                }
                if !program_runs.load(Ordering::SeqCst) && is_ending {
                    if interruption.swap(signal, Ordering::SeqCst) != 0 {
                        terminal::exit(128 + signal);
                    }
                    if !(outlasts_program && noted.has_instance.load(Ordering::SeqCst)) {
                        interrupt();
                    }
                }
                // A terminal sends its signals to the whole process group, but a hangup only to the leader of the session.
                let has_it = info.si_code == libc::SI_KERNEL && ![SIGHUP, SIGTSTP].contains(&signal);
                let is_early = !program_runs.load(Ordering::SeqCst) && !is_ending;
                let _ = sender.send(Some(signal).filter(|_| !has_it && !is_early && signal != SIGCHLD));
            }
        };
        thread::Builder::new()
            .name("signals".to_owned())
            .spawn(listen)
            .map_err(failed)?;
        Ok(Self {
            events,
            sender,
            program_runs,
            interruption,
            departure,
            has_node,
            descriptors: program::descriptor_limit(),
        })
    }

    /// Returns a function that makes `wait` call `must_end`.
    pub(super) fn waker(&self) -> impl Fn() + Send + Sync + use<> {
        let sender = self.sender.clone();
        move || sender.send(None).unwrap_or_default()
    }

    /// Returns the exit code for a signal that came before the program started.
    pub(super) fn interruption(&self) -> Option<i32> {
        Some(self.interruption.load(Ordering::SeqCst))
            .filter(|signal| *signal != 0)
            .map(|signal| 128 + signal)
    }

    /// Declares that this process continues when its program ends, unless there is a `departure`.
    pub(super) fn outlast_program(&self) {
        self.departure.outlasts_program.store(true, Ordering::SeqCst);
    }

    /// Returns the exit code for the signal that has asked such a process to end.
    pub(super) fn departure(&self) -> Option<i32> {
        Some(self.departure.signal.load(Ordering::SeqCst))
            .filter(|signal| *signal != 0 && self.departure.outlasts_program.load(Ordering::SeqCst))
            .map(|signal| 128 + signal)
    }

    /// Is also true if this process ends with its program, which may ignore the signal.
    pub(super) fn is_asked_to_end(&self) -> bool {
        self.departure.signal.load(Ordering::SeqCst) != 0
    }

    /// Declares that the last instance's changes are stored. Returns true if a signal has waited for that.
    pub(super) fn finish_instance(&self) -> bool {
        self.departure.has_instance.store(false, Ordering::SeqCst);
        self.interruption().is_some()
    }

    /// Waits while no program runs, and drops the signals that were meant for the last one.
    pub(super) fn pause(&self, time: Duration, must_end: impl Fn() -> bool) {
        let began = Instant::now();
        while began.elapsed() < time && !must_end() {
            let _ = self.events.recv_timeout(time.saturating_sub(began.elapsed()));
        }
        self.events.try_iter().for_each(drop);
        descendants::reap(false);
    }

    /// Returns the reaper, which stands for the program.
    pub(super) fn start(&self, program: &[OsString], environment: Environment) -> std::result::Result<Pid, Exit> {
        descendants::adopt_orphans();
        self.departure.has_leftovers.store(false, Ordering::SeqCst);
        self.departure.has_instance.store(true, Ordering::SeqCst);
        self.program_runs.store(true, Ordering::SeqCst);
        let stage = if self.has_node {
            Stage::Reaper
        } else {
            Stage::AttachedReaper
        };
        program::start(stage, self.descriptors, program, environment)
    }

    /// Returns the program's exit code, or the result of `must_end` as soon as it has one.
    pub(super) fn wait<T>(&self, reaper: Pid, must_end: impl Fn() -> Option<T>) -> std::result::Result<i32, T> {
        let ended = loop {
            if let Some(reason) = must_end() {
                break Err(reason);
            }
            if let Some(status) = descendants::reap(self.has_node).get(&reaper) {
                // Somebody has killed the reaper, so nothing would end the program if this process died too.
                if status.signaled() {
                    descendants::kill_all();
                }
                break Ok(descendants::exit_code(*status));
            }
            match self.events.recv_timeout(CHECK).ok().flatten() {
                Some(SIGTSTP) => {
                    log::warn!("the program cannot be suspended, because this process runs a node");
                    descendants::signal_all(Signal::CONT);
                }
                Some(signal) => drop(Signal::from_named_raw(signal).map(|signal| kill_process(reaper, signal))),
                None => {}
            }
        };
        self.program_runs.store(false, Ordering::SeqCst);
        ended
    }

    /// Returns whether the reaper waits for the remaining processes to end, or for `kill_leftovers`.
    pub(super) fn has_leftovers(&self) -> bool {
        self.departure.has_leftovers.load(Ordering::SeqCst)
    }

    /// The reaper survives that, and so `wait` still returns the program's exit code.
    pub(super) fn kill_leftovers(&self, reaper: Pid) {
        self.departure.has_leftovers.store(false, Ordering::SeqCst);
        let _ = kill_process(reaper, reaper::LEFTOVERS);
    }

    /// Ends the program's processes with SIGTERM. Returns false if SIGKILL had to follow. `wait` must not have returned an exit code.
    pub(super) fn terminate(&self, reaper: Pid, countdown: &Countdown) -> bool {
        let _ = kill_process(reaper, reaper::END_ALL);
        while descendants::are_left() && !countdown.has_expired() {
            let _ = self.events.recv_timeout(CHECK);
        }
        let has_ended = !descendants::are_left();
        descendants::kill_all();
        has_ended
    }
}
