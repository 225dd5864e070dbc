//! Reads the memory limit of the process's control group (cgroup). Supports cgroup v1 and v2.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The threshold from which a limit counts as unlimited. Cgroup v1 reports "no limit" as a number near 2^63.
const UNLIMITED: u64 = 1 << 62;

/// The directory of the cgroup that limits the process's memory, for cgroup version 1 or 2.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Group {
    V1(PathBuf),
    V2 { folder: PathBuf, mount: PathBuf },
}

impl Group {
    /// Returns this process's memory cgroup, or None if none is visible.
    pub(super) fn of_process() -> Option<Self> {
        Self::find(&read("/proc/self/cgroup").ok()?, &read("/proc/self/mountinfo").ok()?)
    }

    /// Finds the memory cgroup from the contents of /proc/self/cgroup and /proc/self/mountinfo. Version 1 takes precedence if it
    /// lists the memory controller.
    fn find(groups: &str, mounts: &str) -> Option<Self> {
        let path_in = |wanted: &str| {
            groups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
                controllers.split(',').any(|name| name == wanted).then_some(path)
            })
        };
        if let Some(path) = path_in("memory") {
            return locate(path, mounts, "cgroup").map(|(folder, _)| Self::V1(folder));
        }
        locate(path_in("")?, mounts, "cgroup2").map(|(folder, mount)| Self::V2 { folder, mount })
    }

    /// Returns the memory usage in bytes above which the kernel kills a process of the group, or None if there is no limit.
    pub(super) fn limit(&self) -> io::Result<Option<u64>> {
        let swap = field(&read("/proc/meminfo")?, "SwapTotal:").unwrap_or(0);
        self.limit_with(swap.saturating_mul(1024))
    }

    /// Returns the group's memory limit plus the swap that the group may use, or None if there is no limit. `host_swap` is the
    /// host's total swap in bytes. Swap counts because the node should accept all data that it can hold without being killed.
    fn limit_with(&self, host_swap: u64) -> io::Result<Option<u64>> {
        let limit = match self {
            Self::V1(folder) => {
                // These two include the limits of all parents, also of those outside a container.
                let stat = read(folder.join("memory.stat"))?;
                let [memory, with_swap] = ["hierarchical_memory_limit", "hierarchical_memsw_limit"]
                    .map(|name| field(&stat, name).unwrap_or(u64::MAX));
                memory.saturating_add(host_swap).min(with_swap)
            }
            Self::V2 { folder, mount } => {
                let (mut memory, mut swap) = (u64::MAX, host_swap);
                for group in folder.ancestors().take_while(|group| group.starts_with(mount)) {
                    memory = memory.min(maximum(&group.join("memory.max"))?);
                    swap = swap.min(maximum(&group.join("memory.swap.max"))?);
                }
                memory.saturating_add(swap)
            }
        };
        Ok((limit < UNLIMITED).then_some(limit))
    }
}

/// Returns the directory of the cgroup `path`, and the mount point that contains the directory. Returns None if no mount includes
/// that cgroup. `mounts` is the content of /proc/self/mountinfo, and `kind` is the file system type.
fn locate(path: &str, mounts: &str, kind: &str) -> Option<(PathBuf, PathBuf)> {
    // A later mount hides an earlier one at the same place.
    mounts.lines().rev().find_map(|line| {
        let (place, filesystem) = line.split_once(" - ")?;
        let [_, _, _, root, mount, ..] = place.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [found, _, options] = filesystem.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        if found != kind || (kind == "cgroup" && !options.split(',').any(|option| option == "memory")) {
            return None;
        }
        let mount = PathBuf::from(unescape(mount));
        Some((mount.join(Path::new(path).strip_prefix(unescape(root)).ok()?), mount))
    })
}

fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\134", "\\")
}

/// Reads a limit file. Returns `u64::MAX` if the file is missing (no controller) or contains "max" (no limit).
fn maximum(file: &Path) -> io::Result<u64> {
    match read(file) {
        Ok(text) => Ok(text.trim().parse().unwrap_or(u64::MAX)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(u64::MAX),
        Err(error) => Err(error),
    }
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        (words.next()? == name).then(|| words.next()?.parse().ok())?
    })
}

fn read(file: impl AsRef<Path>) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(file)?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "31 24 0:27 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                      32 24 0:28 /docker/a\\040b /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory\n";
    const V2: &str = "33 24 0:29 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";

    #[test]
    fn the_group_is_found_below_its_mount() {
        let both = format!("{V1}{V2}");
        assert_eq!(
            Group::find("4:memory:/docker/a b/inner\n0::/other\n", &both),
            Some(Group::V1("/sys/fs/cgroup/memory/inner".into()))
        );
        assert_eq!(
            Group::find("1:cpu:/\n0::/a.slice/b:c\n", &both),
            Some(Group::V2 {
                folder: "/sys/fs/cgroup/unified/a.slice/b:c".into(),
                mount: "/sys/fs/cgroup/unified".into()
            })
        );
        assert_eq!(Group::find("4:memory:/elsewhere\n", &both), None);
        assert_eq!(Group::find("0::/\n", V1), None);
    }

    #[test]
    fn the_lowest_limit_of_all_parents_counts_with_the_allowed_swap() {
        let mount = std::env::temp_dir().join(format!("cgroup-{}", crate::fork::random()));
        let folder = mount.join("pod/container/leaf");
        fs::create_dir_all(&folder).unwrap();
        let write = |file: &str, text: &str| fs::write(mount.join(file), text).unwrap();
        let (v1, mount_point) = (Group::V1(mount.clone()), mount.clone());
        let v2 = Group::V2 {
            folder,
            mount: mount_point,
        };
        write("pod/container/memory.max", "max\n");
        assert_eq!(v2.limit_with(50).unwrap(), None);
        write("pod/memory.max", "1000\n");
        assert_eq!(v2.limit_with(50).unwrap(), Some(1050));
        write("pod/container/memory.max", "2000\n");
        write("pod/container/memory.swap.max", "0\n");
        assert_eq!(v2.limit_with(50).unwrap(), Some(1000));

        write("memory.stat", "rss 1\nhierarchical_memory_limit 9223372036854771712\n");
        assert_eq!(v1.limit_with(50).unwrap(), None);
        write(
            "memory.stat",
            "hierarchical_memory_limit 1000\nhierarchical_memsw_limit 1020\n",
        );
        assert_eq!(v1.limit_with(0).unwrap(), Some(1000));
        assert_eq!(v1.limit_with(50).unwrap(), Some(1020));
        fs::remove_dir_all(mount).unwrap();
    }
}
