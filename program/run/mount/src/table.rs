//! Adds mounts to the kernel's table, finds them, and removes them. Asks no file system, because that may be dead or this process's own.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{Mode, OFlags};
use rustix::process::{getgid, getuid};

use crate::beneath::path_of;

/// The source of this file system.
pub(crate) const NAME: &str = "dqlitepy";
pub(crate) const DEVICE: &str = "/dev/fuse";
pub(crate) const TABLE: &str = "/proc/self/mounts";

/// Mounts FUSE for all users, which needs root. Returns the device that serves the mount; after it is closed, every call fails.
/// fuser cannot mount over a cover, because it opens the mount point first.
#[expect(unsafe_code, reason = "rustix's feature for this call would lengthen the build")]
pub(crate) fn mount(folder: &Path, source: &str) -> io::Result<OwnedFd> {
    let device = OwnedFd::from(File::options().read(true).write(true).open(DEVICE)?);
    let options = CString::new(format!(
        "fd={},rootmode={:o},user_id={},group_id={},default_permissions,allow_other",
        device.as_raw_fd(),
        libc::S_IFDIR,
        getuid().as_raw(),
        getgid().as_raw()
    ))?;
    let (source, path) = (CString::new(source)?, CString::new(folder.as_os_str().as_bytes())?);
    let flags = libc::MS_NOSUID | libc::MS_NODEV;
    // SAFETY: all pointers are strings, as FUSE expects of its options.
    match unsafe {
        libc::mount(
            source.as_ptr(),
            path.as_ptr(),
            c"fuse".as_ptr(),
            flags,
            options.as_ptr().cast(),
        )
    } {
        0 => Ok(device),
        _ => Err(io::Error::last_os_error()),
    }
}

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
