//! Runs the program: passes signals on, reaps orphans, and ends all of its processes when necessary.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, SIGWINCH};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::parts::Environment;
use super::program;
use super::status::Exit;
use crate::failure::{Failure, Result};
use crate::terminal::{self, say};

const ENDING: [i32; 4] = [SIGTERM, SIGINT, SIGHUP, SIGQUIT];
const OTHERS: [i32; 3] = [SIGUSR1, SIGUSR2, SIGWINCH];
/// How often `must_end` is asked without an event.
const CHECK: Duration = Duration::from_secs(5);
/// The time between SIGTERM and SIGKILL.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// A signal for the program, or None to look at the state again.
type Event = Option<i32>;

pub(super) struct Supervisor {
    events: Receiver<Event>,
    sender: Sender<Event>,
    program_runs: Arc<AtomicBool>,
    /// The signal that came while no program ran, or 0.
    interruption: Arc<AtomicI32>,
    has_node: bool,
}

impl Supervisor {
    /// Begins to handle signals. While no program runs, the first ending one calls `interrupt`, and the second ends the process.
    pub(super) fn new(has_node: bool, interrupt: impl Fn() + Send + 'static) -> Result<Self> {
        let failed = |error: std::io::Error| Failure::new(format!("listening for signals: {error}"));
        // Ctrl-Z would stop the node too, and the cluster would lack a member.
        let wanted = ENDING.into_iter().chain(OTHERS).chain(has_node.then_some(SIGTSTP));
        let wanted = wanted
            .filter(|signal| *signal != SIGHUP || !ignores_hangup())
            .chain([SIGCHLD]);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(wanted).map_err(failed)?;
        let (sender, events) = mpsc::channel();
        let (program_runs, interruption) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI32::new(0)));
        let shared = (sender.clone(), Arc::clone(&program_runs), Arc::clone(&interruption));
        let listen = move || {
            let (sender, program_runs, interruption) = shared;
            for info in signals.forever() {
                let signal = info.si_signo;
                if !program_runs.load(Ordering::SeqCst) && ENDING.contains(&signal) {
                    if interruption.swap(signal, Ordering::SeqCst) != 0 {
                        terminal::exit(128 + signal);
                    }
                    interrupt();
                }
                // A terminal sends its signals to the whole process group, but a hangup only to the leader of the session.
                let has_it = info.si_code == libc::SI_KERNEL && ![SIGHUP, SIGTSTP].contains(&signal);
                let is_early = !program_runs.load(Ordering::SeqCst) && !ENDING.contains(&signal);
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
            has_node,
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

    pub(super) fn start(&self, program: &[OsString], environment: Environment) -> std::result::Result<Pid, Exit> {
        // Orphans stay descendants, so that they can be found and ended.
        let _ = set_child_subreaper(Some(getpid()));
        self.program_runs.store(true, Ordering::SeqCst);
        program::start(program, environment)
    }

    /// Returns the program's exit code, or the result of `must_end` as soon as it has one.
    pub(super) fn wait<T>(&self, program: Pid, must_end: impl Fn() -> Option<T>) -> std::result::Result<i32, T> {
        let ended = loop {
            if let Some(reason) = must_end() {
                break Err(reason);
            }
            let statuses = self.reap();
            let mut own = statuses
                .iter()
                .filter(|(pid, _)| *pid == program)
                .map(|(_, status)| status);
            if let Some(code) =
                own.find_map(|it| it.exit_status().or(it.terminating_signal().map(|signal| 128 + signal)))
            {
                break Ok(code);
            }
            match self.events.recv_timeout(CHECK).ok().flatten() {
                Some(SIGTSTP) => {
                    say(
                        "warning",
                        "the program cannot be suspended, because this process runs a node",
                    );
                    signal_all(Signal::CONT);
                }
                Some(signal) => drop(Signal::from_named_raw(signal).map(|signal| kill_process(program, signal))),
                None => {}
            }
        };
        self.program_runs.store(false, Ordering::SeqCst);
        ended
    }

    /// Ends all descendants with SIGTERM, and after `grace` with SIGKILL. Returns whether there were any.
    pub(super) fn end_all(&self, grace: Duration) -> bool {
        let began = Instant::now();
        let were_any = signal_all(if grace.is_zero() { Signal::KILL } else { Signal::TERM });
        // A process in the kernel, or of another user, may outlast both.
        while !descendants().is_empty() && began.elapsed() < grace + GRACE {
            if began.elapsed() >= grace {
                signal_all(Signal::KILL);
            }
            let _ = self.events.recv_timeout(Duration::from_millis(50));
        }
        self.reap();
        were_any
    }

    fn reap(&self) -> Vec<(Pid, WaitStatus)> {
        // Orphans go to the main thread. Other threads wait for their own children, such as the backup's credential process.
        let own_thread = WaitOptions::from_bits_retain(libc::__WNOTHREAD.cast_unsigned());
        let next = || {
            rustix::process::wait(WaitOptions::NOHANG | WaitOptions::UNTRACED | own_thread)
                .ok()
                .flatten()
        };
        let statuses: Vec<_> = std::iter::from_fn(next).collect();
        // A program that handles Ctrl-Z stops itself later.
        for (pid, _) in statuses
            .iter()
            .filter(|(_, it)| self.has_node && it.stopping_signal() == Some(SIGTSTP))
        {
            let _ = kill_process(*pid, Signal::CONT);
        }
        statuses
    }
}

/// Returns whether this process was started by nohup. The program then inherits that.
fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}

/// Sends a signal to all descendants. Returns whether there are any.
fn signal_all(signal: Signal) -> bool {
    let all = descendants();
    for pid in &all {
        let _ = kill_process(*pid, signal);
    }
    !all.is_empty()
}

/// Returns the descendants of this process that have not ended.
fn descendants() -> Vec<Pid> {
    let own = getpid().as_raw_pid();
    // The numbers in the /proc of another PID namespace mean other processes here.
    if fs::read_link("/proc/self").is_ok_and(|it| it.as_os_str() != own.to_string().as_str()) {
        return Vec::new();
    }
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let family = || {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let stat = fs::read(entry.path().join("stat")).ok()?;
            let stat = String::from_utf8_lossy(&stat);
            let mut fields = stat.rsplit_once(") ")?.1.split(' ');
            fields.next().filter(|state| *state != "Z")?;
            Some((fields.next()?.parse().ok()?, pid))
        };
        if let Some((parent, pid)) = family() {
            children.entry(parent).or_default().push(pid);
        }
    }
    let (mut found, mut parents) = (Vec::new(), vec![own]);
    while let Some(parent) = parents.pop() {
        let own = children.remove(&parent).unwrap_or_default();
        found.extend(own.iter().filter_map(|pid| Pid::from_raw(*pid)));
        parents.extend(own);
    }
    found
}
