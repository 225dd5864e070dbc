//! Finds out which process runs this host's node, so that error messages can name it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process;

/// Returns a message that names the process running the node in `dir`, with advice for when it hangs. Returns None if no other
/// process is found.
pub(crate) fn describe(dir: &Path) -> Option<String> {
    let pid = locker(&dir.join("dqlite-lock")).or_else(|| locker(dir));
    let pid = pid.filter(|pid| *pid != process::id())?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let advice = match field("State:").is_some_and(|state| state.starts_with(['T', 't'])) {
        true => "and is suspended: resume or end it",
        false => "and stops all others if it hangs or is frozen",
    };
    Some(format!(
        "process {pid} ({}) runs this host's node, {advice}. With `dqlitepy run` the node has a process of its own",
        field("Name:").unwrap_or("unknown")
    ))
}

/// Returns the id of the process that holds an exclusive flock on `path`, if any.
fn locker(path: &Path) -> Option<u32> {
    let file = fs::metadata(path).ok()?;
    let device = format!("{:02x}:{:02x}", libc::major(file.dev()), libc::minor(file.dev()));
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let lockers = locks.lines().filter_map(|line| {
        let [_, "FLOCK", _, "WRITE", pid, place, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let (on, inode) = place.rsplit_once(':')?;
        (inode.parse() == Ok(file.ino())).then_some((on == device, pid.parse().ok()?))
    });
    // Btrfs and overlays list their locks under another device than that of the file.
    lockers.max().map(|(_, pid)| pid)
}
