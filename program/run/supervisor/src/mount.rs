//! `run --mount`: connects the crate `dqlitepy-mount` to the options and to the program's starts.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::IntoRawFd;
use std::path::{Component, Path, PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::terminal::rename_in_log;
use dqlitepy_cluster::leases::fence_of;
use dqlitepy_files::{Files, Recorder};
use dqlitepy_folder::{Barrier, Rule, Served, utf8};
use dqlitepy_mount::{Host, Mount};
use dqlitepy_serve::Server;

use super::companion::Companion;
use super::descendants::GRACE;
use super::options::{Run, Stage};
use super::parts::Environment;
use super::program;
use super::status::{Exit, NEEDS_OPERATOR, NODE_FAILED};

/// Tells the reaper which folder is mounted.
const VARIABLE: &str = "DQLITEPY_RUN_MOUNT";

pub(super) fn environment(folder: &Path) -> Environment {
    vec![(VARIABLE, folder.into())]
}

/// Returns the mounted folder, in a reaper.
pub(super) fn inherited() -> Option<PathBuf> {
    env::var_os(VARIABLE).map(PathBuf::from)
}

/// Finds the working directory anew if it is in the folder. It stays on the file system where it was entered.
pub(super) fn reenter(folder: &Path) -> io::Result<()> {
    let inside = env::current_dir().ok().filter(|it| it.starts_with(folder));
    inside.map_or(Ok(()), env::set_current_dir)
}

/// Clears the mount of a killed `run`, also without `--mount`, and checks the rights for a new one.
pub(super) fn prepare(options: &Run) -> std::result::Result<(), Exit> {
    let before = env::current_dir();
    let folder = options
        .databases
        .as_deref()
        .and_then(|it| absolute(it).ok())
        .unwrap_or_default();
    dqlitepy_mount::clear_dead_mount(&folder)
        .and_then(|()| dqlitepy_mount::uncover(&folder))
        .map_err(|error| Exit(NODE_FAILED, error.to_string()))?;
    if env::current_dir().is_err() {
        let _ = before.and_then(env::set_current_dir);
    }
    let rights = options.mount.then(dqlitepy_mount::check_rights).transpose();
    rights
        .map(drop)
        .map_err(|error| Exit(NEEDS_OPERATOR, format!("--mount: {error}")))
}

/// Makes the rule's paths lead beneath the future mount. This process could not be killed while it waits for its own answer.
pub(super) fn go_beneath(options: &mut Run, rule: &mut Rule) -> Result<()> {
    let backup = &mut options.node.backup;
    backup.replace_local_paths(|path| detour(path, &rule.root)?.into_os_string().into_string().ok());
    if let Some(path) = backup.local_paths().iter().find(|it| detour(it, &rule.root).is_some()) {
        return Err(Failure::new(format!(
            "--mount would hide {} from the backup. What to do: move it out of the folder",
            path.display()
        )));
    }
    // The program inherits these variables, so their paths cannot be redirected beneath the mount.
    let certificates = ["CERT", "KEY", "CA", "CLIENT_CA", "ADMIN_CA", "READER_CA"]
        .into_iter()
        .filter_map(|name| env::var_os(format!("DQLITEPY_TLS_{name}")).map(PathBuf::from))
        // A variable may hold the certificate itself instead of a path.
        .filter(|it| it.exists());
    let mut credentials = certificates.chain(backup.key_files());
    if let Some(path) = credentials.find(|it| detour(it, &rule.root).is_some()) {
        return Err(Failure::new(format!(
            "with --mount, the credentials in {} must not be in the folder, because a `run` that is killed while it reads them \
             would hang. What to do: move the file out of the folder, and name it in its variable, such as DQLITEPY_TLS_CERT or \
             AWS_SHARED_CREDENTIALS_FILE",
            path.display()
        )));
    }
    // The descriptor stays open for the life of the process.
    let beneath = format!(
        "/proc/self/fd/{}",
        File::open(&rule.root).map_err(file_failed(&rule.root))?.into_raw_fd()
    );
    rename_in_log(&beneath, &rule.root.to_string_lossy());
    if let Ok(inner) = rule.directory.strip_prefix(&rule.root) {
        rule.directory = Path::new(&beneath).join(inner);
    }
    if let Some(secret) = &mut options.node.tls_secret
        && let Some(path) = detour(secret.expose().as_ref(), &rule.root).filter(|it| it.exists())
    {
        let inside = path
            .strip_prefix(&rule.root)
            .map(|inner| Path::new(&beneath).join(inner));
        *secret = utf8(inside.as_ref().unwrap_or(&path))?.to_owned().into();
    }
    rule.root = beneath.into();
    Ok(())
}

/// Returns None unless the way to `path` touches the folder. Otherwise returns a path to the same file that avoids the folder, or
/// the file's real path inside the folder. The links beyond the folder stay, because a secret may be rotated by replacing a link.
fn detour(path: &Path, folder: &Path) -> Option<PathBuf> {
    /// The kernel's limit on the symbolic links in one path.
    const MOST_LINKS: usize = 40;
    let (mut reached, mut rest, mut found, mut links) = (PathBuf::new(), absolute(path).ok()?, None, 0);
    loop {
        let mut steps = rest.components();
        let Some(step) = steps.next() else {
            return if reached.starts_with(folder) {
                Some(reached)
            } else {
                found
            };
        };
        let (was_inside, mut ahead) = (reached.starts_with(folder), steps.as_path().to_owned());
        match (step, fs::read_link(reached.join(step))) {
            (Component::CurDir, _) => {}
            (Component::ParentDir, _) => drop(reached.pop()),
            (_, Ok(target)) if links < MOST_LINKS => (ahead, links) = (target.join(ahead), links + 1),
            _ => reached.push(step),
        }
        if was_inside && !reached.starts_with(folder) {
            found = Some(reached.join(&ahead).components().collect());
        }
        rest = ahead;
    }
}

pub(super) struct Mounted {
    mount: Mount,
    owner: Arc<Owner>,
}

struct Owner {
    one_instance: bool,
    directory: PathBuf,
    barrier: Option<Arc<dyn Barrier>>,
    recorder: Option<Recorder>,
    is_waiting: AtomicBool,
    has_ended: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl Owner {
    /// No lease has this token, so nobody can write through the mount of a waiting host.
    fn idle_fence(&self) -> String {
        if self.one_instance {
            fence_of("waiting")
        } else {
            String::new()
        }
    }
}

impl Host for Owner {
    fn is_only_writer(&self) -> bool {
        self.one_instance || dqlitepy::directory_addresses(&self.directory).is_ok_and(|members| members.len() == 1)
    }

    fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Acquire)
    }

    fn before_commit(&self) -> std::result::Result<(), String> {
        self.barrier.as_ref().map_or(Ok(()), |barrier| barrier.wait())
    }

    fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_ref()
    }

    fn unmounted(&self) {
        self.has_ended.store(true, Ordering::Release);
        (self.wake)();
    }
}

impl Mounted {
    pub(super) fn start(
        server: &Server<'_>,
        options: &Run,
        folder: &Served,
        files: Option<&Files>,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Result<Self> {
        let owner = Arc::new(Owner {
            one_instance: options.instance.one_instance,
            directory: folder.record.directory.clone(),
            barrier: folder.barrier(),
            recorder: files.map(|files| files.recorder.clone()),
            is_waiting: AtomicBool::new(options.instance.one_instance),
            has_ended: AtomicBool::new(false),
            wake: Box::new(wake),
        });
        let path = &folder.record.folder;
        let warden = program::command(Stage::Warden, 0, &[path.into()]);
        let mount = Mount::start(owner.clone(), &server.node, folder, &owner.idle_fence(), warden)
            .map_err(|error| Failure::new(format!("mounting {}: {error}", path.display())))?;
        server.service.add_metrics(mount.metrics());
        Ok(Self { mount, owner })
    }
}

impl Companion for Mounted {
    fn before_start(&self, fence: &str) -> Result<()> {
        self.mount.set_fence(fence);
        self.owner.is_waiting.store(false, Ordering::Release);
        if self.owner.one_instance {
            self.mount.start_caching();
        }
        Ok(())
    }

    fn after_end(&self, _: &dyn Fn() -> bool) -> Result<()> {
        self.mount.finish();
        self.mount.set_fence(&self.owner.idle_fence());
        self.owner.is_waiting.store(self.owner.one_instance, Ordering::Release);
        if self.owner.one_instance {
            self.mount.surrender();
            self.mount.stop_caching();
        }
        Ok(())
    }

    fn reason_to_stop(&self) -> Option<Exit> {
        let text = "the program was killed, because somebody has unmounted the folder or killed the mount's warden";
        self.owner
            .has_ended
            .load(Ordering::Acquire)
            .then(|| Exit(NODE_FAILED, text.to_owned()))
    }
}

/// Runs the warden. A signal for all processes of the service must not end it before `run`.
pub(super) fn warden(arguments: &[OsString]) -> i32 {
    let _ignored = signal_hook::iterator::Signals::new(program::forwarded_signals());
    if let [folder] = arguments
        && dqlitepy_mount::watch(folder.as_ref())
    {
        // Until they have killed their programs, the dead mount keeps those from the files beneath.
        let (began, mut reapers) = (
            Instant::now(),
            Vec::from_iter(fs::read_dir("/proc").into_iter().flatten().flatten()),
        );
        while !reapers.is_empty() {
            if began.elapsed() > 2 * GRACE {
                return NODE_FAILED;
            }
            thread::sleep(Duration::from_millis(10));
            reapers.retain(|process| is_reaper(&process.path(), folder));
        }
        // It fails if a new `run` has come first.
        let _ = dqlitepy_mount::clear_dead_mount(folder.as_ref());
    }
    0
}

/// Returns whether this directory of /proc is that of a reaper whose program uses the mounted folder.
fn is_reaper(process: &Path, folder: &OsStr) -> bool {
    let has = |file: &str, word: &[u8]| {
        fs::read(process.join(file)).is_ok_and(|it| it.split(|byte| *byte == 0).any(|it| it == word))
    };
    has("cmdline", b"run-program")
        && has(
            "environ",
            &[VARIABLE.as_bytes(), b"=", folder.as_encoded_bytes()].concat(),
        )
}
