//! Looks for databases that the program writes outside a mounted folder, where no preloaded library reports them.
//!
//! Nothing here touches a file of the mount: this process could not be killed while it waits for its own answer.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use dqlitepy_base::failure::Result;
use dqlitepy_folder::Outside;
use dqlitepy_folder::protocol::SQLITE_HEADER;
use rustix::process::{Pid, geteuid};

use super::activity::Activity;
use super::descendants::descendants;
use super::periodic::Periodic;

/// The shortest pause between two searches, and the pause as a multiple of a search's duration.
const PAUSE: Duration = Duration::from_secs(3);
const REST: u32 = 200;
/// How many entries of the home are examined, beginning with the upper directories.
const MOST_ENTRIES: usize = 2000;

/// With `is_service`, the home is searched too while the program ignores the folder, because a program may open its database
/// only for moments. A person's home has the databases of other programs.
pub(super) fn watch(outside: Arc<Outside>, activity: Arc<Activity>, is_service: bool) -> Result<Periodic> {
    let home = std::env::home_dir().filter(|_| is_service);
    let mut idle_at = SystemTime::now();
    Periodic::start("run-strays", PAUSE, move || {
        let began = Instant::now();
        if activity.condition().is_none() {
            idle_at = SystemTime::now();
            return PAUSE;
        }
        for pid in descendants(|_| true) {
            search_descriptors(pid, &outside);
        }
        if let Some(home) = home.as_ref().filter(|_| !outside.uses_folder()) {
            search_home(home, idle_at, &outside);
        }
        (began.elapsed() * REST).clamp(PAUSE, 10 * PAUSE)
    })
}

/// Returns the id and the path of each mount of a process, and whether `run` serves it.
fn mounts(process: &Path) -> Vec<(String, PathBuf, bool)> {
    let table = fs::read(process.join("mountinfo")).unwrap_or_default();
    let mount = |line: &str| {
        let (mut fields, mut kind) = (line.split(' '), line.split_once(" - ")?.1.split(' '));
        let is_served = kind.next()?.starts_with("fuse") && kind.next()? == "dqlitepy";
        let (id, path) = (fields.next()?.to_owned(), fields.nth(3)?.to_owned());
        let unescape = |path: String, it: char| path.replace(&format!("\\{:03o}", it as u32), &it.to_string());
        Some((
            id,
            [' ', '\t', '\n', '\\'].into_iter().fold(path, unescape).into(),
            is_served,
        ))
    };
    String::from_utf8_lossy(&table).lines().filter_map(mount).collect()
}

fn field(fdinfo: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(fdinfo).ok()?;
    text.lines()
        .find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
}

fn search_descriptors(pid: Pid, outside: &Outside) {
    let process = PathBuf::from(format!("/proc/{}", pid.as_raw_pid()));
    let local: BTreeSet<_> = mounts(&process)
        .into_iter()
        .filter_map(|(id, _, is_served)| (!is_served).then_some(id))
        .collect();
    let is_local = |fdinfo: &Path| field(fdinfo, "mnt_id:").is_some_and(|id| local.contains(&id));
    let is_contained = fs::read_link(process.join("ns/mnt")).ok() != fs::read_link("/proc/self/ns/mnt").ok();
    let database = |entry: fs::DirEntry| {
        let path = fs::read_link(entry.path()).ok().filter(|it| it.is_absolute())?;
        let fdinfo = process.join("fdinfo").join(entry.file_name());
        let flags = i32::from_str_radix(&field(&fdinfo, "flags:")?, 8).ok()?;
        // A new child has the node's files until its exec, and closing one of those here would release its locks.
        if flags & dqlitepy_c_library::O_ACCMODE != libc::O_RDWR || !is_local(&fdinfo) || is_of_node(&process) {
            return None;
        }
        // The program may reuse the number at any time, so the file is pinned and checked again.
        let pinned = File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(entry.path())
            .ok()?;
        let [link, fdinfo] =
            ["fd", "fdinfo"].map(|it| PathBuf::from(format!("/proc/self/{it}/{}", pinned.as_raw_fd())));
        (is_local(&fdinfo) && fs::read_link(&link).ok()? == path && is_database(&link)).then_some(path)
    };
    for path in fs::read_dir(process.join("fd"))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(database)
    {
        let place = match path.strip_prefix("/") {
            Ok(relative) if is_contained => process.join("root").join(relative),
            _ => path.clone(),
        };
        outside.add(&path.to_string_lossy(), &place);
    }
}

fn is_of_node(process: &Path) -> bool {
    fs::read_link(process.join("exe")).ok() == fs::read_link("/proc/self/exe").ok()
}

fn search_home(home: &Path, since: SystemTime, outside: &Outside) {
    let mounts = mounts(Path::new("/proc/self"));
    let is_mount = |path: &Path| mounts.iter().any(|(_, point, _)| point == path);
    let is_served = mounts
        .iter()
        .any(|(_, point, is_served)| *is_served && home.starts_with(point));
    // A link might lead into the mount.
    if is_served || Vec::from_iter(home.ancestors()).iter().rev().any(|it| it.is_symlink()) {
        return;
    }
    let (mut folders, mut left) = (VecDeque::from([home.to_owned()]), MOST_ENTRIES);
    while let Some(folder) = folders.pop_front() {
        // A node's data directory holds copies of databases.
        if folder.join("info.yaml").symlink_metadata().is_ok() {
            continue;
        }
        for path in fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path())
            .take(left)
        {
            left -= 1;
            let Some(Ok(found)) = (!is_mount(&path)).then(|| path.symlink_metadata()) else {
                continue;
            };
            let is_written = found.uid() == geteuid().as_raw() && found.modified().is_ok_and(|at| at >= since);
            if found.is_dir() {
                folders.push_back(path);
            } else if found.is_file() && is_written && is_database(&path) {
                outside.add(&path.to_string_lossy(), &path);
            }
        }
    }
}

/// SQLite's temporary databases have no name, and do not count.
fn is_database(path: &Path) -> bool {
    let mut header = [0; 16];
    path.metadata()
        .is_ok_and(|it| it.is_file() && it.nlink() > 0 && it.len() >= 512)
        && File::open(path)
            .and_then(|mut file| file.read_exact(&mut header))
            .is_ok()
        && header.starts_with(SQLITE_HEADER)
}
