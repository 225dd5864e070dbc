//! Tries what the service will do, in a process of the service's user. Only that shows what ACLs and security modules allow.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_folder::protocol::{SQLITE_HEADER, TEMPORARY_PREFIX};
use dqlitepy_folder::{Patterns, utf8};
use rustix::fs::{Access, access};

use super::user::{NOBODY, User};
use crate::config::real_path;

#[derive(Debug, Subcommand)]
pub(crate) enum Trial {
    /// Listen at all addresses at once. Each is written as OPTION=ADDRESS
    Listen { addresses: Vec<String> },
    /// Mount an empty directory, and unmount it
    Mount { directory: PathBuf },
    /// Look for files of other users that the service cannot use
    Files {
        folder: PathBuf,
        #[arg(long)]
        files: Vec<String>,
        #[arg(long)]
        except: Vec<String>,
    },
}

impl Trial {
    /// Writes the reason of a failure to stderr, for `attempt`.
    pub(crate) fn run(&self) -> i32 {
        let done = match self {
            Self::Listen { addresses } => addresses
                .iter()
                .map(|it| listen(it))
                .collect::<Result<Vec<_>>>()
                .map(drop),
            Self::Mount { directory } => {
                dqlitepy_mount::try_mount(directory).map_err(|it| Failure::new(it.to_string()))
            }
            Self::Files { folder, files, except } => use_files(folder, files, except),
        };
        i32::from(done.inspect_err(|failure| eprintln!("{failure}")).is_err())
    }
}

/// Runs the trial with these arguments.
pub(super) fn attempt(user: &User, kind: &str, arguments: &[String]) -> Result<()> {
    let own = std::env::current_exe().map_err(file_failed("/proc/self/exe".as_ref()))?;
    let output = user
        .command()
        .arg(&own)
        .args(["host-trial", kind])
        .args(arguments)
        .output()
        .map_err(file_failed(&own))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(Failure::new(String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Mounts a temporary directory as close to the folder as possible, because AppArmor decides by the path.
pub(super) fn mount(user: &User, folder: &str) -> Result<()> {
    let folder = real_path(folder);
    if dqlitepy_mount::is_mounted(&folder) {
        return Ok(());
    }
    // A killed `run` leaves the folder locked, or under a read-only cover.
    let is_usable = |path: &&Path| path.metadata().is_ok_and(|it| it.is_dir() && it.mode() & 0o700 != 0);
    let create = |parent| {
        tempfile::Builder::new()
            .prefix(TEMPORARY_PREFIX)
            .tempdir_in(parent)
            .ok()
    };
    let point = folder.ancestors().filter(is_usable).take(2).find_map(create);
    let point = point
        .ok_or_else(|| Failure::new("no directory can be created there. What to do: name another folder"))?
        .keep();
    let give = || -> io::Result<()> {
        // The user may own the parent, and so could put a link there.
        let opened = File::options()
            .read(true)
            .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW)
            .open(&point)?;
        fchown(opened, Some(user.ids.map_or(NOBODY, |(id, _)| id)), None)
    };
    let tried = give()
        .map_err(file_failed(&point))
        .and_then(|()| attempt(user, "mount", &[utf8(&point)?.to_owned()]));
    tried.and(fs::remove_dir(&point).map_err(file_failed(&point)))
}

fn listen(wanted: &str) -> Result<TcpListener> {
    let (option, address) = wanted.split_once('=').unwrap_or_default();
    TcpListener::bind(address).map_err(|error| {
        let port = address.rsplit(':').next().unwrap_or_default();
        let advice = match error.kind() {
            ErrorKind::AddrInUse => {
                format!("give --{option} another port, or stop what `ss -ltnp sport = :{port}` shows")
            }
            ErrorKind::PermissionDenied => format!("give --{option} a port above 1023"),
            _ => format!("correct --{option}"),
        };
        Failure::new(format!(
            "the service cannot listen at {address}: {error}. What to do: {advice}"
        ))
    })
}

pub(super) fn is_database(path: &Path) -> bool {
    let mut header = vec![0; SQLITE_HEADER.len()];
    path.is_file() && File::open(path).and_then(|mut it| it.read_exact(&mut header)).is_ok() && header == SQLITE_HEADER
}

/// The service has to read everything, and to write what it replicates. The modes of its own files are the program's choice.
fn use_files(folder: &Path, files: &[String], except: &[String]) -> Result<()> {
    let (files, except) = (
        Patterns::new("--files", folder, files)?,
        Patterns::new("--except", folder, except)?,
    );
    let need = |path: &Path, rights| match path.metadata() {
        Ok(found) if found.uid() != rustix::process::geteuid().as_raw() => {
            access(path, rights).map_err(|errno| file_failed(path)(errno.into()))
        }
        _ => Ok(()),
    };
    let mut directories = vec![folder.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let relative = path.strip_prefix(folder).unwrap_or(&path);
            let Ok(kind) = entry.file_type() else { continue };
            if !(kind.is_dir() || kind.is_file()) || path.ends_with("lost+found") || except.matches(relative) {
                continue;
            }
            need(&path, Access::READ_OK)?;
            if files.matches(relative) || is_database(&path) {
                need(&path, Access::WRITE_OK)?;
                need(&directory, Access::WRITE_OK)?;
            }
            directories.extend(kind.is_dir().then_some(path));
        }
    }
    Ok(())
}
