//! The file `run.json` in the data directory. It tells other commands where the folder is, and how to reach `run`.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result, file_failed};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::{Value, json};

use crate::protocol::{DEFAULT_DIRECTORY, TEMPORARY_PREFIX};

const FILE: &str = "run.json";

#[derive(Clone)]
pub struct Record {
    pub folder: PathBuf,
    /// The data directory, without symbolic links. It is not stored.
    pub directory: PathBuf,
    /// The abstract socket's name, and the secret that its clients send. Both outlast a restart, as attached programs may.
    pub socket: String,
    pub token: String,
    /// The user who runs `run`.
    pub user: u32,
}

impl Record {
    /// Takes the socket and the token from an earlier record, if there is one.
    pub(crate) fn new(directory: &Path, folder: &Path) -> Result<Self> {
        // A copy of the directory must not take the socket of the original.
        let earlier = Self::read(directory).ok().filter(|earlier| earlier.folder == folder);
        let (socket, token) = match earlier {
            Some(earlier) => (earlier.socket, earlier.token),
            None => (format!("dqlitepy-run/{}", random_hex(16)?), random_hex(16)?),
        };
        Ok(Self {
            folder: folder.to_owned(),
            directory: directory.to_owned(),
            socket,
            token,
            user: rustix::process::geteuid().as_raw(),
        })
    }

    /// Returns false if the user may not look into the directory.
    pub fn is_missing(directory: &Path) -> bool {
        matches!(directory.join(FILE).try_exists(), Ok(false))
    }

    pub fn read(directory: &Path) -> Result<Self> {
        if Self::is_missing(directory) {
            let remark = if directory.exists() {
                ""
            } else {
                ", and there is no such folder"
            };
            return Err(Failure::new(format!(
                "`dqlitepy run` has not served {} yet{remark}. What to do: name its --dir, or its --databases if it has no \
                 --dir; or start it, and wait until its log says \"serves\"",
                directory.display()
            )));
        }
        let path = directory.join(FILE);
        let bytes = fs::read(&path).map_err(|error| {
            Failure::new(format!(
                "{}: {error}. What to do: name the data directory of `dqlitepy run`, as its user or as root",
                path.display()
            ))
        })?;
        let parse = || {
            let json: Value = serde_json::from_slice(&bytes).ok()?;
            Some(Self {
                folder: json["folder"].as_str()?.into(),
                directory: fs::canonicalize(directory).ok()?,
                socket: json["socket"].as_str()?.to_owned(),
                token: json["token"].as_str()?.to_owned(),
                user: json["user"].as_u64()?.try_into().ok()?,
            })
        };
        parse().ok_or_else(|| {
            Failure::new(format!(
                "{} is damaged. What to do: restart `dqlitepy run`",
                path.display()
            ))
        })
    }

    pub(crate) fn write(&self, directory: &Path) -> Result<()> {
        let json =
            json!({"folder": utf8(&self.folder)?, "socket": self.socket, "token": self.token, "user": self.user});
        let path = directory.join(FILE);
        write_durably(&path, &json.to_string()).map_err(file_failed(&path))
    }
}

/// Replaces a private file with one line.
pub(crate) fn write_durably(path: &Path, line: &str) -> std::io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    let mut draft = tempfile::Builder::new()
        .prefix(TEMPORARY_PREFIX)
        .tempfile_in(directory)?;
    writeln!(draft, "{line}")?;
    draft.as_file().sync_all()?;
    draft.persist(path)?;
    fs::File::open(directory)?.sync_all()
}

/// Returns the data directory that an argument names: itself, or the default one in a folder.
pub fn data_directory(given: &Path) -> PathBuf {
    Some(given.join(DEFAULT_DIRECTORY))
        .filter(|inner| inner.exists())
        .unwrap_or_else(|| given.to_owned())
}

pub fn utf8(path: &Path) -> Result<&str> {
    (path.to_str()).ok_or_else(|| Failure::new(format!("{} is not UTF-8", path.display())))
}

pub(crate) fn random_hex(bytes: usize) -> Result<String> {
    let mut random = vec![0; bytes];
    (SystemRandom::new().fill(&mut random)).map_err(|_| Failure::new("the system gives no random numbers"))?;
    Ok(hex(&random))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
