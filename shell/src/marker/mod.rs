//! Markers: the small files through which the SQLite extension finds a replicated database (docs/using/extension.md).

mod convert;
// The extension's own parser, so that both accept the same files.
#[path = "../../../src/extension/marker.rs"]
mod format;
mod options;
mod users;

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::failure::{Failure, Result};
use crate::options::Connect;
use crate::output::for_terminal;
use crate::{connect, report};

pub(crate) use convert::convert;
use format::{LONGEST, PREFIX, VERSION};
pub(crate) use options::MarkerOptions;

pub(crate) struct Marker {
    /// Its folder contains no symbolic links, as in the path that SQLite gives the extension.
    path: PathBuf,
    settings: Vec<(String, String)>,
}

/// The command `marker`.
pub(crate) fn create(options: &MarkerOptions) -> Result<i32> {
    let file = &options.file;
    let name = file.file_name();
    let name = name.ok_or_else(|| Failure::new(format!("{} is not the name of a file", file.display())))?;
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = fs::canonicalize(folder.unwrap_or(Path::new("."))).map_err(failed(file))?;
    let marker = options.marker(folder.join(name))?;
    // A SQLite without the extension would take such a file for the marker's own, and write its pages into the marker.
    for path in ["", "-wal", "-journal"].map(|suffix| with_suffix(&marker.path, suffix)) {
        if path.symlink_metadata().is_ok() {
            return Err(Failure::new(format!(
                "{} exists. What to do: use dqlitepy convert for a SQLite database; edit or delete an old marker",
                path.display()
            )));
        }
    }
    let placed = marker.draft()?.persist_noclobber(&marker.path);
    placed.map_err(|error| failed(file)(error.error))?;
    marker.sync_folder()?;
    say(&format!(
        "{} is a marker of the database {}",
        file.display(),
        marker.database()
    ))?;
    Ok(0)
}

impl Marker {
    /// Returns None if the file is no marker.
    pub(crate) fn read(path: &str) -> Option<Result<Self>> {
        let path = fs::canonicalize(path).ok()?;
        Some(match format::read(&path)? {
            Ok(settings) => Ok(Self { path, settings }),
            Err(fault) => Err(Failure::new(format!("the marker {}: {fault}", path.display()))),
        })
    }

    /// Prepares connections as `connect::prepare` does. A certificate in `options` takes precedence over the marker's.
    pub(crate) fn prepare(&self, options: &Connect) -> Result<String> {
        let addresses: Vec<&str> = ["address", "cluster"].iter().filter_map(|key| self.get(key)).collect();
        let addresses = addresses.join(",");
        let mut options = options.clone();
        if options.cert.is_none() {
            [options.cert, options.key, options.ca] = ["tls_cert", "tls_key", "tls_ca"].map(|key| self.file(key));
        }
        connect::choose_certificate(&options, self.file("dir").as_deref().map(Path::new), &addresses)?;
        Ok(addresses)
    }

    fn get(&self, wanted: &str) -> Option<&str> {
        let found = self.settings.iter().find(|(key, _)| key == wanted);
        found.map(|(_, value)| value.as_str())
    }

    fn database(&self) -> &str {
        self.get("database").unwrap_or_default()
    }

    /// Returns the absolute path that a setting names.
    fn file(&self, key: &str) -> Option<String> {
        Some(self.folder().join(self.get(key)?).to_string_lossy().into_owned())
    }

    fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Writes the marker durably under a temporary name in its folder.
    fn draft(&self) -> Result<NamedTempFile> {
        let lines = self.settings.iter().map(|(key, value)| format!("{key} = {value}\n"));
        let mut text = format!("{PREFIX}{VERSION}\n{}end\n", lines.collect::<String>());
        // The extension takes every file of such a size for a database.
        if text.len().is_multiple_of(512) {
            text.push('\n');
        }
        if text.len() as u64 > LONGEST {
            return Err(Failure::new("the settings are longer than a marker's 16 KiB"));
        }
        let write = || {
            let mut draft = tempfile::Builder::new()
                .prefix(".dqlitepy-marker-")
                .permissions(Permissions::from_mode(0o666))
                .tempfile_in(self.folder())?;
            draft.write_all(text.as_bytes())?;
            draft.as_file().sync_all()?;
            Ok(draft)
        };
        write().map_err(failed(&self.path))
    }

    fn sync_folder(&self) -> Result<()> {
        let synced = File::open(self.folder()).and_then(|folder| folder.sync_all());
        synced.map_err(failed(self.folder()))
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(format!("{}: {error}", path.display()))
}

fn say(line: &str) -> Result<()> {
    report::text(&format!("{}\n", for_terminal(line)))
}
