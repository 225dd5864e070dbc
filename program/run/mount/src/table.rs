//! Finds mounts in the kernel's table, and removes them. Asks no file system, because that may be dead or this process's own.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{Mode, OFlags};

use crate::beneath::path_of;

/// The source of this file system.
pub(crate) const NAME: &str = "dqlitepy";
pub(crate) const TABLE: &str = "/proc/self/mounts";

/// Returns the sources of the mounts at a path without symbolic links. The topmost is last.
pub(crate) fn sources(folder: &Path) -> io::Result<Vec<String>> {
    let escape = |text: String, it: char| text.replace(it, &format!("\\{:03o}", it as u32));
    let point = ['\\', ' ', '\t', '\n']
        .into_iter()
        .fold(folder.to_string_lossy().into_owned(), escape);
    let source = |line: &str| {
        let (source, rest) = line.split_once(' ')?;
        let kind = rest.strip_prefix(&point)?.strip_prefix(' ')?;
        // A volume may have any name.
        let is_namesake = source == NAME && !kind.starts_with("fuse");
        Some(if is_namesake { String::new() } else { source.to_owned() })
    };
    Ok(String::from_utf8_lossy(&fs::read(TABLE)?)
        .lines()
        .filter_map(source)
        .collect())
}

/// The topmost mount at a path.
pub(crate) struct Point {
    pub(crate) root: File,
    pub(crate) path: PathBuf,
    pub(crate) source: String,
}

impl Point {
    pub(crate) fn at(folder: &Path) -> Option<Self> {
        let root = rustix::fs::open(folder, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
            .ok()?
            .into();
        let path = fs::read_link(path_of(&root)).ok()?;
        let source = sources(&path).ok()?.pop()?;
        Some(Self { root, path, source })
    }

    /// Names the mount by its descriptor. If another process has come first, the path would name the volume beneath.
    #[expect(unsafe_code, reason = "rustix's feature for this call would lengthen the build")]
    pub(crate) fn unmount(&self) -> io::Result<()> {
        let root = CString::new(path_of(&self.root).as_os_str().as_bytes())?;
        // SAFETY: the path is a string.
        if unsafe { libc::umount2(root.as_ptr(), libc::MNT_DETACH) } == 0 {
            return Ok(());
        }
        let needs_helper = io::Error::last_os_error().kind() == ErrorKind::PermissionDenied;
        let mut helper = Command::new("fusermount3");
        helper
            .args(["-u", "-z", "--"])
            .arg(&self.path)
            .current_dir("/")
            .stdin(Stdio::null());
        if (needs_helper && helper.status().is_ok_and(|it| it.success()))
            || !sources(&self.path)?.contains(&self.source)
        {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{0} cannot be unmounted. What to do: run `umount -l {0}` as root",
            self.path.display()
        )))
    }
}
