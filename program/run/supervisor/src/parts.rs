//! Finds the preloaded library, the hooks and the extension, and builds the program's environment from them.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_cluster::leases::fence_of;
use dqlitepy_folder::protocol::variable;
use dqlitepy_folder::{Record, utf8};

const FOLDER: &str = "dqlitepy-run";
const PRELOAD: &str = "libdqlitepy_preload.so";
const NODE_HOOK: &str = "node.cjs";
const RUBY_HOOK: &str = "ruby.rb";
const PYTHON_HOOK: &str = "sitecustomize.py";

/// Tells a reaper which lease to obey (`deadlines.rs`). The program does not get it.
pub(super) const LEASE_VARIABLE: &str = "DQLITEPY_RUN_LEASE";

pub(super) type Environment = Vec<(&'static str, OsString)>;

pub(super) struct Parts {
    folder: String,
    extension: PathBuf,
}

impl Parts {
    pub(super) fn find() -> Result<Self> {
        if !dqlitepy_c_library::CAN_PRELOAD {
            return Err(Failure::new(
                "this dqlitepy is built for musl, and preloading needs glibc. What to do: start `dqlitepy run` with --mount",
            ));
        }
        let program = env::current_exe().map_err(|error| Failure::new(format!("finding this program: {error}")))?;
        let named = env::var_os("DQLITEPY_RUN_PARTS").filter(|it| !it.is_empty());
        let candidates = named.map_or_else(
            || candidates(program.parent().unwrap_or(&program)),
            |it| vec![it.into()],
        );
        let complete = |folder: &PathBuf| {
            let folder = fs::canonicalize(folder).ok()?;
            let names = ["libdqlitepy.so.0", "../libdqlitepy.so.0", "../libdqlitepy.so"];
            let extension = names.iter().find_map(|name| fs::canonicalize(folder.join(name)).ok())?;
            let is_complete = [PRELOAD, NODE_HOOK, PYTHON_HOOK, RUBY_HOOK]
                .iter()
                .all(|name| folder.join(name).exists());
            is_complete.then_some((folder, extension))
        };
        let (folder, extension) = candidates.iter().find_map(complete).ok_or_else(|| {
            Failure::new(format!(
                "the folder {FOLDER} or libdqlitepy.so is not installed with {}. What to do: install the wheel or the Debian \
                 packages, run `make install`, or name the folder in DQLITEPY_RUN_PARTS",
                program.display()
            ))
        })?;
        let folder = utf8(&folder)?.to_owned();
        if folder.contains([' ', ':', '$', '"', '\\']) {
            return Err(Failure::new(format!(
                "LD_PRELOAD cannot name a file in {folder}. What to do: install dqlitepy at a path without spaces and :$\"\\"
            )));
        }
        Ok(Self { folder, extension })
    }

    /// Returns the variables that connect a program to `run`. They keep what the operator has set.
    pub(super) fn environment(&self, record: &Record, lease: Option<&str>) -> Environment {
        let fence = lease.map(|lease| format!(",{}", fence_of(lease))).unwrap_or_default();
        let folder = &self.folder;
        let Record {
            socket, user, token, ..
        } = record;
        let inner = record.directory.strip_prefix(&record.folder);
        let inner = inner.map(|path| format!(" {}", path.display())).unwrap_or_default();
        vec![
            // Last, because sanitizers insist on being first.
            extended("LD_PRELOAD", &format!("{folder}/{PRELOAD}"), ":", false),
            extended("PYTHONPATH", folder, ":", true),
            extended("NODE_OPTIONS", &format!("--require={folder}/{NODE_HOOK}"), " ", true),
            extended("RUBYOPT", &format!("-r{folder}/{RUBY_HOOK}"), " ", true),
            // Some versions of Node.js delete and rename through io_uring, which bypasses the C library.
            ("UV_USE_IO_URING", "0".into()),
            (variable::FOLDER, record.folder.clone().into()),
            (
                variable::SOCKET,
                format!("{socket} {user} {token}{fence}{inner}").into(),
            ),
            (variable::EXTENSION, self.extension.clone().into()),
        ]
    }
}

/// Returns the variable that makes a reaper obey the lease with this token.
pub(super) fn lease_variable(record: &Record, lease: &str) -> (&'static str, OsString) {
    (
        LEASE_VARIABLE,
        format!("{} {} {} {lease}", record.socket, record.user, record.token).into(),
    )
}

/// Returns the places in a checkout, below a prefix, and in Python's packages, for a program in the folder `bin`.
fn candidates(bin: &Path) -> Vec<PathBuf> {
    let prefix = glob::Pattern::escape(&bin.parent().unwrap_or(bin).to_string_lossy());
    let packages = ["lib*/python3*/*-packages/", ""].map(|site| format!("{prefix}/{site}libdqlitepy/{FOLDER}"));
    let packages = packages
        .into_iter()
        .filter_map(|pattern| glob::glob(&pattern).ok())
        .flatten()
        .flatten();
    [bin.join(FOLDER), bin.join("../lib").join(FOLDER)]
        .into_iter()
        .chain(packages)
        .collect()
}

fn extended(name: &'static str, entry: &str, separator: &str, is_first: bool) -> (&'static str, OsString) {
    let value = match env::var_os(name).filter(|value| !value.is_empty()) {
        None => entry.into(),
        Some(value) if value.to_string_lossy().split(separator).any(|known| known == entry) => value,
        Some(value) if is_first => [entry.into(), value].join(separator.as_ref()),
        Some(value) => [value, entry.into()].join(separator.as_ref()),
    };
    (name, value)
}
