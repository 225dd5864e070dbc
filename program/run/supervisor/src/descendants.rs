//! Finds, reaps and ends the processes below this one.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper, wait,
    waitid,
};

/// The time between SIGTERM and SIGKILL for an attached job, and the longest wait after SIGKILL.
pub(super) const GRACE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(5);
/// Orphans go to the main thread. Other threads wait for their own children, such as the backup's credential process.
const OWN_CHILDREN: WaitOptions =
    WaitOptions::from_bits_retain(libc::__WNOTHREAD.cast_unsigned()).union(WaitOptions::NOHANG);

/// Makes orphans children of this process, so that it can find and end them.
pub(super) fn adopt_orphans() {
    let _ = set_child_subreaper(Some(getpid()));
}

/// Returns the children that have ended. With `resumes`, it continues those that have stopped themselves after Ctrl-Z.
pub(super) fn reap(resumes: bool) -> HashMap<Pid, WaitStatus> {
    let mut ended = HashMap::new();
    while let Ok(Some((pid, status))) = wait(OWN_CHILDREN | WaitOptions::UNTRACED) {
        match status.stopping_signal() {
            None => drop(ended.insert(pid, status)),
            Some(libc::SIGTSTP) if resumes => drop(kill_process(pid, Signal::CONT)),
            Some(_) => {}
        }
    }
    ended
}

/// Returns the code that a shell reports for a process that has ended.
pub(super) fn exit_code(status: WaitStatus) -> i32 {
    let signalled = status.terminating_signal().map(|signal| 128 + signal);
    status.exit_status().or(signalled).unwrap_or_default()
}

/// Reaps children, and returns whether any is left. Unlike a search of /proc, this cannot miss a process that forks and exits.
pub(super) fn are_left() -> bool {
    loop {
        match wait(OWN_CHILDREN) {
            Ok(Some(_)) => {}
            waited => return waited.is_ok(),
        }
    }
}

/// Kills all descendants and waits for them, but not for ever: a process may hang in the kernel, or belong to another user.
pub(super) fn kill_all() {
    let began = Instant::now();
    while are_left() && began.elapsed() < GRACE {
        for pid in descendants(is_own_child) {
            let _ = kill_process(pid, Signal::KILL);
        }
        thread::sleep(POLL + began.elapsed() / 4);
    }
}

/// Sends a signal to all descendants. Returns whether there are any.
pub(super) fn signal_all(signal: Signal) -> bool {
    let all = descendants(|_| true);
    for pid in &all {
        let _ = kill_process(*pid, signal);
    }
    !all.is_empty()
}

/// Returns false for the child of another thread, such as the mount's warden, which has to outlast the program.
fn is_own_child(pid: Pid) -> bool {
    let options = WaitIdOptions::from_bits_retain(OWN_CHILDREN.bits()) | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::Pid(pid), options), Err(rustix::io::Errno::CHILD))
}

/// The numbers in the /proc of another PID namespace mean other processes here.
pub(super) fn has_foreign_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|it| it.as_os_str() != std::process::id().to_string().as_str())
}

/// Returns the chosen children of this process and their descendants, as far as they have not ended.
pub(super) fn descendants(is_chosen: fn(Pid) -> bool) -> Vec<Pid> {
    let own = getpid().as_raw_pid();
    if has_foreign_proc() {
        return Vec::new();
    }
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let family = || {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let stat = fs::read(entry.path().join("stat")).ok()?;
            let stat = String::from_utf8_lossy(&stat);
            let mut fields = stat.rsplit_once(") ")?.1.split(' ');
            let (state, parent, threads) = (fields.next()?, fields.next()?, fields.nth(15)?);
            // A process whose main thread has ended looks like a zombie.
            (state != "Z" || threads != "1").then_some((parent.parse().ok()?, pid))
        };
        if let Some((parent, pid)) = family() {
            children.entry(parent).or_default().push(pid);
        }
    }
    children
        .entry(own)
        .or_default()
        .retain(|pid| Pid::from_raw(*pid).is_some_and(is_chosen));
    let (mut found, mut parents) = (Vec::new(), vec![own]);
    while let Some(parent) = parents.pop() {
        let own = children.remove(&parent).unwrap_or_default();
        found.extend(own.iter().filter_map(|pid| Pid::from_raw(*pid)));
        parents.extend(own);
    }
    found
}
