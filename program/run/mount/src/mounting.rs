//! Mounts and unmounts the file system.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};

use dqlitepy::Node;
use dqlitepy_common::prometheus;
use dqlitepy_folder::Served;
use fuser::{Config, MountOption, Session, SessionACL};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::geteuid;

use crate::connection::Context;
use crate::cover;
use crate::gate::Gate;
use crate::host::Host;
use crate::measured::{KEPT, Measured};
use crate::replica::Cluster;
use crate::requests::{Counts, Requests, THREADS};
use crate::table::{self, DEVICE, NAME, Point, TABLE, sources};
use crate::tree::Tree;
use crate::warden::Warden;

const ADVICE: &str = "as an ordinary user, install fusermount3 (the package fuse3), own the folder, and leave out systemd's \
    NoNewPrivileges; where AppArmor confines fusermount3, allow the folder in /etc/apparmor.d/local/fusermount3; \
    in a container, add --cap-add SYS_ADMIN --security-opt apparmor=unconfined";

/// A mounted folder. Dropping it kills the processes that still use a database, and unmounts it.
pub struct Mount {
    folder: PathBuf,
    tree: Arc<Tree>,
    counts: Counts,
    warden: Option<JoinHandle<()>>,
}

impl Mount {
    /// Mounts over the served folder, whose rule must lead beneath the mount. `warden` runs a process that calls `watch`.
    pub fn start(
        host: Arc<dyn Host>,
        node: &Arc<Node>,
        served: &Served,
        fence: &str,
        mut warden: Command,
    ) -> io::Result<Self> {
        let (direct, (pipe, input)) = (Arc::new(served.direct()), Warden::new()?);
        direct.set_fence(fence);
        let (listener, shown) = (Arc::downgrade(&pipe), served.record.folder.clone());
        direct.on_move(move |path| {
            if let Some(warden) = listener.upgrade() {
                warden.look_up(&shown.join(path));
            }
        });
        let cluster = Cluster::new(Arc::clone(node), Arc::clone(&host), &direct);
        let context = Context {
            cluster: Arc::new(cluster),
            folder: direct,
            gate: Gate::default(),
            measured: Measured::default(),
            warden: pipe,
            kernel: OnceLock::new(),
        };
        let (tree, counts, folder) = (
            Arc::new(Tree::new(context)?),
            Counts::default(),
            served.record.folder.clone(),
        );
        let requests = Requests {
            tree: Arc::clone(&tree),
            counts: Arc::clone(&counts),
            busy: AtomicUsize::new(0),
        };
        let session = match cover::lay(&folder) {
            Ok(()) => table::mount(&folder, NAME)
                .and_then(|device| Session::from_fd(requests, device, SessionACL::All, configuration())),
            // Without a cover, the folder gets locked instead.
            Err(_) => Session::new(requests, &folder, &configuration()),
        };
        let session = session
            .inspect_err(|_| drop(clear_dead_mount(&folder).and_then(|()| cover::uncover(&folder))))
            .map_err(|error| with_advice(&error))?;
        let _ = tree.context.kernel.set(session.notifier());
        let _ = tree.context.warden.device.set(session.as_fd().try_clone_to_owned()?);
        let (table, kept) = (
            File::open(TABLE)?,
            (Arc::clone(&tree), Arc::clone(&host), folder.clone()),
        );
        thread::Builder::new().name("mount-upkeep".to_owned()).spawn(move || {
            let (tree, host, folder) = kept;
            keep_up(&tree, &table, &folder);
            host.unmounted();
        })?;

        // In a group of its own it survives a kill of this one.
        warden
            .stdin(input)
            .stdout(session.as_fd().try_clone_to_owned()?)
            .current_dir(&tree.context.folder.rule().root)
            .process_group(0);
        let ((started, result), watcher) = (mpsc::channel(), Arc::clone(&host));
        // The main thread takes its own children for the program's.
        let warden = thread::Builder::new().name("mount-warden".to_owned()).spawn(move || {
            let child = warden.spawn();
            drop(warden);
            let _ = started.send(child.as_ref().err().map(ToString::to_string));
            let _ = child.and_then(|mut child| child.wait());
            watcher.unmounted();
        })?;
        if let Ok(Some(error)) = result.recv() {
            return Err(io::Error::other(format!("starting a process: {error}")));
        }
        thread::Builder::new().name("mount".to_owned()).spawn(move || {
            let _ = session.run();
            host.unmounted();
        })?;
        Ok(Self {
            folder,
            tree,
            counts,
            warden: Some(warden),
        })
    }

    /// Sets the fence for the databases that are opened, and the paths that are changed, from now on.
    pub fn set_fence(&self, fence: &str) {
        self.tree.context.folder.set_fence(fence);
    }

    /// Lets the kernel cache ordinary names and contents. No other host may change the folder until `stop_caching` has returned.
    pub fn start_caching(&self) {
        self.tree.start_caching();
    }

    pub fn stop_caching(&self) {
        self.tree.stop_caching();
    }

    /// Completes what an ended program has left.
    pub fn finish(&self) {
        self.tree.end_abandoned_restores();
    }

    /// Frees the write locks of processes outside the program, after this host has begun to wait.
    pub fn surrender(&self) {
        let connections: Vec<_> = self
            .tree
            .nodes
            .lock()
            .opened()
            .filter_map(|(_, it)| it.connection.clone())
            .collect();
        for connection in connections {
            connection.surrender();
        }
    }

    /// Returns a source of metrics in Prometheus' format.
    pub fn metrics(&self) -> impl Fn() -> String + Send + Sync + use<> {
        let counts = Arc::clone(&self.counts);
        move || {
            let counts = counts.lock();
            let samples = counts
                .iter()
                .map(|(name, count)| (prometheus::labels([("operation", *name)]), count));
            let help = "Requests of the kernel to the mount.";
            prometheus::metric("dqlitepy_mount_requests_total", "counter", help, samples)
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.tree.context.warden.end();
        let _ = self.warden.take().map(JoinHandle::join);
        let ended = match Point::at(&self.folder).filter(|it| it.source == NAME) {
            Some(mount) => mount.unmount().and_then(|()| cover::uncover(&self.folder)),
            None => cover::prepare_lock(&self.folder, &self.tree.context.folder.rule().root),
        };
        if let Err(error) = ended {
            self.tree.context.folder.warn(error.to_string());
        }
    }
}

/// Returns when the folder is no longer mounted. After `umount -l`, the kernel keeps the file system for as long as anybody uses it.
fn keep_up(tree: &Tree, table: &File, folder: &Path) {
    loop {
        let has_changed = poll(
            &mut [PollFd::new(table, PollFlags::PRI)],
            Timespec::try_from(KEPT).ok().as_ref(),
        ) == Ok(1);
        // Linux before 5.8 may skip a line while the table changes.
        if has_changed && (0..3).all(|_| find_mount(folder).is_ok_and(|is_found| !is_found)) {
            return;
        }
        tree.context.measured.expire();
        tree.end_abandoned_restores();
    }
}

fn configuration() -> Config {
    let allows_others = || {
        fs::read_to_string("/etc/fuse.conf").is_ok_and(|it| it.lines().any(|line| line.trim() == "user_allow_other"))
    };
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName(NAME.to_owned()),
        MountOption::DefaultPermissions,
        MountOption::NoSuid,
        MountOption::NoDev,
    ];
    config.acl = if geteuid().is_root() || allows_others() {
        SessionACL::All
    } else {
        SessionACL::Owner
    };
    config.n_threads = Some(THREADS);
    config
}

fn with_advice(error: &io::Error) -> io::Error {
    io::Error::other(format!("{}. What to do: {ADVICE}", error.to_string().trim()))
}

/// Mounts an empty file system with the options of the real one, and unmounts it.
pub fn try_mount(directory: &Path) -> io::Result<()> {
    struct Empty;
    impl fuser::Filesystem for Empty {}
    check_rights()?;
    drop(Session::new(Empty, directory, &configuration()).map_err(|error| with_advice(&error))?);
    clear_dead_mount(directory)
}

/// Fails with advice if a mount is certain to fail.
pub fn check_rights() -> io::Result<()> {
    if let Err(error) = File::options().read(true).write(true).open(DEVICE) {
        let advice = match error.kind() {
            ErrorKind::NotFound => "load the kernel's module with `modprobe fuse`",
            _ => "allow it with `chmod 666 /dev/fuse`, as most distributions do",
        };
        return Err(io::Error::other(format!(
            "{DEVICE}: {error}. What to do: {advice}; give a container --device /dev/fuse, and a systemd unit no PrivateDevices"
        )));
    }
    // The numbers in the /proc of another PID namespace mean other processes.
    match fs::read_link("/proc/self").is_ok_and(|it| it.as_os_str() == std::process::id().to_string().as_str()) {
        true => Ok(()),
        false => Err(io::Error::other(
            "/proc is missing, or of another PID namespace. What to do: mount it",
        )),
    }
}

/// Returns whether this file system, living or dead, is the topmost at a path without symbolic links. Does not touch the path.
pub fn is_mounted(folder: &Path) -> bool {
    find_mount(folder).unwrap_or(false)
}

fn find_mount(folder: &Path) -> io::Result<bool> {
    Ok(sources(folder)?.last().is_some_and(|it| it == NAME))
}

/// Unmounts what a killed `run` has left at this path. Fails if a living one has mounted it.
pub fn clear_dead_mount(folder: &Path) -> io::Result<()> {
    let Some(mount) = Point::at(folder).filter(|it| it.source == NAME) else {
        return Ok(());
    };
    // The kernel caches nothing of this call.
    match rustix::fs::fstatvfs(&mount.root) {
        Err(rustix::io::Errno::NOTCONN | rustix::io::Errno::CONNABORTED) => mount.unmount(),
        _ => Err(io::Error::other(format!(
            "another `dqlitepy run` has mounted {}. What to do: stop it, or start the program with --attach",
            folder.display()
        ))),
    }
}
