//! Checks that the preloaded library can reach a program, and starts it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{self, Command};

use clap::ValueEnum;
use dqlitepy_folder::ADVICE;
use dqlitepy_folder::protocol::SQLITE_HEADER;
use rustix::process::{Pid, Resource, Signal, geteuid, getrlimit, set_parent_process_death_signal, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};

use super::options::Stage;
use super::parts::{Environment, LEASE_VARIABLE};
use super::status::{Exit, NEEDS_OPERATOR, NODE_FAILED, NOT_EXECUTABLE, NOT_FOUND};

/// The signals that ask a process to end.
pub(super) const ENDING: [i32; 4] = [SIGTERM, SIGINT, SIGHUP, SIGQUIT];

/// Refuses a program that is missing, or that has SQLite and cannot load the library. A static launcher without SQLite passes.
pub(super) fn check(program: &[OsString], preloads: bool) -> Result<(), Exit> {
    let name = program.first().map(OsString::as_os_str).unwrap_or_default();
    let path = locate(name).ok_or_else(|| Exit(NOT_FOUND, not_found(name)))?;
    if !is_executable(&path) {
        let advice = if path.is_dir() {
            "name a program, not a folder"
        } else {
            "allow it with `chmod +x`, or put its interpreter in front"
        };
        let message = format!("{} is not executable. What to do: {advice}", path.display());
        return Err(Exit(NOT_EXECUTABLE, message));
    }
    if !preloads {
        return Ok(());
    }
    // The guard stands behind a file that cannot be read.
    match obstacle(&path) {
        Ok(Some(obstacle)) => Err(Exit(
            NEEDS_OPERATOR,
            format!(
                "{} {obstacle}, so its databases would not be replicated. What to do: {ADVICE}",
                path.display()
            ),
        )),
        _ => Ok(()),
    }
}

fn not_found(name: &OsStr) -> String {
    let shown = name.display();
    if Path::new(name).is_file() {
        format!("{shown}: no such program in PATH. What to do: write ./{shown}, or put its interpreter in front")
    } else if name.as_encoded_bytes().contains(&b' ') {
        format!(
            "{shown}: no such program. What to do: leave out the quotes around the command, or put `sh -c` in front"
        )
    } else if name.as_encoded_bytes().contains(&b'/') {
        format!(
            "{shown}: no such program. What to do: correct the path; a relative one starts at the working directory"
        )
    } else {
        format!("{shown}: no such program in PATH. What to do: install it, or write its whole path")
    }
}

/// Returns the paths at which a start looks for the program.
fn candidates(name: &OsStr) -> Vec<PathBuf> {
    if name.as_encoded_bytes().contains(&b'/') {
        return vec![name.into()];
    }
    let folders = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    env::split_paths(&folders).map(|it| it.join(name)).collect()
}

/// Returns true if the search for the program passes through the folder.
pub(super) fn may_be_in(name: &OsStr, folder: &Path) -> bool {
    let is_inside = |path: &Path| path.canonicalize().is_ok_and(|it| it.starts_with(folder));
    let mut paths = candidates(name).into_iter().flat_map(std::path::absolute);
    paths.any(|path| path.ancestors().any(is_inside))
}

pub(super) fn is_installed(name: &OsStr) -> bool {
    candidates(name).iter().any(|path| is_executable(path))
}

fn locate(name: &OsStr) -> Option<PathBuf> {
    if name.as_encoded_bytes().contains(&b'/') {
        return Some(PathBuf::from(name)).filter(|path| path.exists());
    }
    let files: Vec<_> = candidates(name).into_iter().filter(|it| it.is_file()).collect();
    files.iter().find(|path| is_executable(path)).or(files.first()).cloned()
}

fn is_executable(path: &Path) -> bool {
    path.is_file() && rustix::fs::access(path, rustix::fs::Access::EXEC_OK).is_ok()
}

fn obstacle(path: &Path) -> io::Result<Option<&'static str>> {
    const SET_USER: u32 = 0o4000;
    const SET_GROUP: u32 = 0o2000;
    let (mut file, found) = (File::open(path)?, fs::metadata(path)?);
    let mut magic = [0; 5];
    file.read_exact(&mut magic)?;
    if &magic != b"\x7fELF\x02" {
        return Ok(None);
    }
    let changes_user = (found.mode() & SET_USER != 0 && found.uid() != geteuid().as_raw())
        || (found.mode() & SET_GROUP != 0 && found.gid() != rustix::process::getegid().as_raw());
    let obstacle = match interpreter(&file)? {
        None => "is linked statically",
        Some(loader) if loader.contains("musl") => "is built for musl",
        Some(_) if changes_user => "is set-user-ID or set-group-ID",
        Some(_) => return Ok(None),
    };
    let content = fs::read(path)?;
    let contains = |text: &[u8]| memchr::memmem::find(&content, text).is_some();
    Ok((contains(SQLITE_HEADER) || contains(b"libsqlite3.so")).then_some(obstacle))
}

/// Returns the dynamic linker that a 64-bit, little-endian ELF file names.
fn interpreter(file: &File) -> io::Result<Option<String>> {
    const PT_INTERP: u64 = 3;
    let number = |at: u64, size: usize| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes[..size], at)
            .map(|()| u64::from_le_bytes(bytes))
    };
    let (table, entry_size, entries) = (number(32, 8)?, number(54, 2)?, number(56, 2)?);
    for entry in (0..entries).map(|index| table.saturating_add(index * entry_size)) {
        if number(entry, 4)? == PT_INTERP {
            let mut name = vec![0; number(entry + 32, 8)?.min(4096) as usize];
            file.read_exact_at(&mut name, number(entry + 8, 8)?)?;
            return Ok(Some(String::from_utf8_lossy(&name).into_owned()));
        }
    }
    Ok(None)
}

/// Returns the signals that are passed on to the program.
pub(super) fn forwarded_signals() -> impl Iterator<Item = i32> {
    let all = ENDING.into_iter().chain([SIGUSR1, SIGUSR2, SIGWINCH]);
    all.filter(|signal| *signal != SIGHUP || !ignores_hangup())
}

/// Returns whether this process was started by nohup. The program then inherits that.
fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << (SIGHUP - 1)) != 0)
}

/// Returns the variable by which this process takes over the sockets that systemd has passed to its parent.
pub(super) fn socket_activation(parent: u32) -> Environment {
    let is_passed = env::var("LISTEN_PID").is_ok_and(|pid| pid == parent.to_string());
    Vec::from_iter(is_passed.then(|| ("LISTEN_PID", process::id().to_string().into())))
}

/// Returns this process's soft limit on file descriptors.
pub(super) fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Sets that limit, as far as the hard limit allows.
pub(super) fn set_descriptor_limit(wanted: u64) {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = Some(wanted.min(limit.maximum.unwrap_or(wanted)));
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Starts the next process on the way to the program. Call it on the main thread, whose end the child takes for this process's.
pub(super) fn start(
    stage: Stage,
    descriptors: u64,
    program: &[OsString],
    environment: Environment,
) -> Result<Pid, Exit> {
    let mut command = command(stage, descriptors, program);
    // Only `run` reports to systemd.
    let child = command.envs(environment).env_remove("NOTIFY_SOCKET").spawn();
    let child = child.map_err(|error| Exit(NODE_FAILED, format!("starting a process: {error}")))?;
    Ok(Pid::from_child(&child))
}

/// Ties this process to its parent, and replaces it with the program. Returns the exit code if that fails.
pub(super) fn execute(parent: u32, program: &[OsString]) -> i32 {
    let Some((name, arguments)) = program.split_first() else {
        return NOT_FOUND;
    };
    if set_parent_process_death_signal(Some(Signal::TERM)).is_err() || parent_id() != parent {
        return NODE_FAILED;
    }
    let error = Command::new(name)
        .args(arguments)
        .envs(socket_activation(parent))
        .exec();
    // `check` has found the program itself.
    let (code, advice) = if error.kind() == ErrorKind::NotFound {
        (
            NOT_FOUND,
            "install its interpreter, or correct the #! line that names it",
        )
    } else {
        (NOT_EXECUTABLE, "check that it starts without `dqlitepy run`")
    };
    Exit(code, format!("{}: {error}. What to do: {advice}", name.display())).report()
}

/// Returns the command that runs this file as a stage.
pub(super) fn command(stage: Stage, descriptors: u64, program: &[OsString]) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .args(["run-program", &process::id().to_string()])
        .args(stage.to_possible_value().as_ref().map(|it| it.get_name()))
        .args([&descriptors.to_string(), "--"])
        .args(program)
        .env_remove(LEASE_VARIABLE);
    command
}
