//! The *reaper*: the process between `run` and the program, which ends all of the program's processes if `run` dies.
//!
//! The kernel's signal for a parent's death cannot do that. It misses grandchildren, and `setuid` clears it. The reaper adopts
//! orphans, passes signals on, and exits with the program's code.

use std::ffi::OsString;
use std::os::unix::process::parent_id;
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::terminal::warn;
use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal, setsid};
use signal_hook::consts::SIGCHLD;
use signal_hook::iterator::Signals;

use super::descendants::{self, GRACE};
use super::options::{Launch, Stage};
use super::status::{Exit, NODE_FAILED};
use super::tether::Tether;
use super::{deadlines, mount, program};

/// Makes the reaper end all processes with SIGTERM.
pub(super) const END_ALL: Signal = Signal::ALARM;
/// From the reaper, it tells `run` that the program has left processes behind. From `run`, it has them killed. Only `run` knows
/// how long the replication holds them up.
pub(super) const LEFTOVERS: Signal = Signal::VTALARM;
/// The time until SIGKILL after `run` has died. It is short, because a new `run` may start a second instance.
const ORPHAN_GRACE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// Runs a process that `run` or its reaper has started, and returns its exit code.
pub fn launch(
    &Launch {
        parent,
        stage,
        descriptors,
        ref program,
    }: &Launch,
) -> i32 {
    match stage {
        Stage::Warden => mount::warden(program),
        Stage::Program => {
            program::set_descriptor_limit(descriptors);
            program::execute(parent, program)
        }
        _ => (Reaper {
            parent,
            has_node: stage == Stage::Reaper,
        })
        .run(program, descriptors)
        .unwrap_or_else(Exit::report),
    }
}

struct Reaper {
    parent: u32,
    has_node: bool,
}

impl Reaper {
    fn run(&self, program: &[OsString], descriptors: u64) -> Result<i32, Exit> {
        let failed = |error: std::io::Error| Exit(NODE_FAILED, format!("watching the program: {error}"));
        let wanted = program::forwarded_signals().chain([SIGCHLD, END_ALL.as_raw(), LEFTOVERS.as_raw()]);
        let mut signals = Signals::new(wanted).map_err(failed)?;
        // This signal only wakes `wait`.
        set_parent_process_death_signal(Some(Signal::CHILD)).map_err(|errno| failed(errno.into()))?;
        if self.is_orphan() {
            return Ok(NODE_FAILED);
        }
        deadlines::obey(END_ALL).map_err(failed)?;
        let mounted = mount::inherited();
        mounted.as_deref().map_or(Ok(()), mount::reenter).map_err(failed)?;
        descendants::adopt_orphans();
        program::set_descriptor_limit(u64::MAX);
        let _tether = Tether::new()?;
        let child = program::start(
            Stage::Program,
            descriptors,
            program,
            program::socket_activation(self.parent),
        )?;
        // At a terminal the program stays in the process group of `run`. Signals for that group, even SIGKILL, now miss the reaper.
        let _ = setsid();
        let mut was_asked_to_end = false;
        let code = self.wait(child, &mut signals, &mut was_asked_to_end);
        // The mount has died with `run`, so the program could only serve what it remembers.
        if mounted.is_some() && self.has_node && self.is_orphan() {
            descendants::kill_all();
        }
        // An attached command may leave a job in the background, as it can in a shell.
        if let (Some(code), false) = (code, self.has_node) {
            return Ok(code);
        }
        match (code, descendants::signal_all(Signal::TERM)) {
            (Some(_), true) if !was_asked_to_end => {
                log::warn!("the program has left processes behind, which were ended. It has to stay in the foreground");
            }
            // /proc may be that of another PID namespace.
            (None, false) => drop(kill_process(child, Signal::TERM)),
            _ => {}
        }
        if self.has_node && descendants::are_left() && !self.is_orphan() {
            let _ = Pid::from_raw(self.parent.cast_signed()).map(|parent| kill_process(parent, LEFTOVERS));
        }
        self.kill_after_grace(&mut signals);
        if !self.has_node && !self.is_orphan() {
            warn(
                "dqlitepy: the job was ended together with the program of this host. What to do: repeat it on the active host. \
                 If the program cannot run until the job is done, run `sleep infinity` in its place meanwhile: see \"Migrate the \
                 program's data\" in the manual",
            );
        }
        Ok(code.unwrap_or(NODE_FAILED))
    }

    fn is_orphan(&self) -> bool {
        parent_id() != self.parent
    }

    /// Returns the program's exit code, or None as soon as the program has to be ended.
    fn wait(&self, program: Pid, signals: &mut Signals, was_asked_to_end: &mut bool) -> Option<i32> {
        for signal in signals.forever().filter_map(Signal::from_named_raw) {
            if signal == END_ALL || self.is_orphan() {
                break;
            }
            if signal != Signal::CHILD && signal != LEFTOVERS {
                *was_asked_to_end |= [Signal::TERM, Signal::INT, Signal::QUIT].contains(&signal);
                let _ = kill_process(program, signal);
            } else if let Some(status) = descendants::reap(self.has_node).get(&program) {
                return Some(descendants::exit_code(*status));
            }
        }
        None
    }

    fn kill_after_grace(&self, signals: &mut Signals) {
        let began = Instant::now();
        let mut is_over = || match (self.is_orphan(), self.has_node) {
            (true, _) => began.elapsed() >= ORPHAN_GRACE,
            (_, true) => signals.pending().any(|signal| signal == LEFTOVERS.as_raw()),
            _ => began.elapsed() >= GRACE,
        };
        while descendants::are_left() && !is_over() {
            thread::sleep(POLL);
        }
        descendants::kill_all();
    }
}
