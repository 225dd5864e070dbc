//! Markers: the small files through which the SQLite extension finds a replicated database (docs/using/extension.md).

// The extension's own parser, so that both accept the same files.
#[path = "../../../src/extension/marker.rs"]
mod format;

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::arguments::Connect;
use super::certificate::choose_certificate;
use crate::failure::{Failure, Result, file_failed};

use format::{LONGEST, PREFIX, VERSION};

pub(crate) struct Marker {
    /// The marker's path. Its folder contains no symbolic links, as in the path that SQLite gives the extension.
    pub(crate) path: PathBuf,
    pub(crate) settings: Vec<(String, String)>,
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
            [options.cert, options.ca] = ["tls_cert", "tls_ca"].map(|key| self.file(key));
            options.key = self.file("tls_key").map(Into::into);
        }
        choose_certificate(&options, self.file("dir").as_deref().map(Path::new), &addresses)?;
        Ok(addresses)
    }

    pub(crate) fn get(&self, wanted: &str) -> Option<&str> {
        let found = self.settings.iter().find(|(key, _)| key == wanted);
        found.map(|(_, value)| value.as_str())
    }

    pub(crate) fn database(&self) -> &str {
        self.get("database").unwrap_or_default()
    }

    /// Returns the absolute path that a setting names.
    pub(crate) fn file(&self, key: &str) -> Option<String> {
        Some(self.folder().join(self.get(key)?).to_string_lossy().into_owned())
    }

    pub(crate) fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Writes the marker durably under a temporary name in its folder.
    pub(crate) fn draft(&self) -> Result<NamedTempFile> {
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
        write().map_err(file_failed(&self.path))
    }

    pub(crate) fn sync_folder(&self) -> Result<()> {
        let synced = File::open(self.folder()).and_then(|folder| folder.sync_all());
        synced.map_err(file_failed(self.folder()))
    }
}
