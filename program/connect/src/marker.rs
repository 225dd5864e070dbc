//! Markers: the small files through which the SQLite extension finds a replicated database (docs/using/extension.md).

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use aliases::Target;
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_common::{aliases, marker as format, reserved};
use format::{CONVERTED_AT, LONGEST, PREFIX, VERSION, WRITTEN_AT};
use tempfile::NamedTempFile;

use super::arguments::Connect;
use super::certificate::choose_certificate;
use super::list;
use super::stopped::note_directory;

pub struct Marker {
    /// The marker's path. Its folder contains no symbolic links, as in the path that SQLite gives the extension.
    pub path: PathBuf,
    pub settings: Vec<(String, String)>,
}

impl Marker {
    /// Returns None if the file is no marker.
    pub fn read(path: &str) -> Option<Result<Self>> {
        // Type and size are checked before the path is resolved, because the resolved path of the data directory of `run` may
        // lead into the mount of `run` itself.
        fs::metadata(path)
            .ok()
            .filter(|found| found.is_file() && found.len() <= LONGEST)?;
        let path = fs::canonicalize(path).ok()?;
        Some(match format::parse(&fs::read(&path).ok()?)? {
            Ok(content) => Ok(Self {
                path,
                settings: content.settings,
            }),
            Err(fault) => Err(Failure::new(format!("the marker {}: {fault}", path.display()))),
        })
    }

    /// Prepares connections as `crate::prepare` does. A certificate in `options` takes precedence over the marker's.
    pub fn prepare(&self, options: &Connect) -> Result<String> {
        let addresses: Vec<&str> = ["address", "cluster"].iter().filter_map(|key| self.get(key)).collect();
        let (dir, pinned) = (self.file("dir"), self.get("cluster_id"));
        let stored = match dir.as_deref().map_or(Ok(None), list::stored) {
            Err(_) if pinned.is_some() => None,
            stored => stored?,
        };
        let addresses = match (stored, &dir) {
            // Only the directory names the node of a service.
            (Some(stored), _) if self.get("address").is_none() => [&[&*stored], &addresses[..]].concat().join(","),
            (None, Some(dir)) if addresses.is_empty() => dqlitepy::directory_cluster(dir)?,
            (stored, _) => list::with_addresses(&stored.unwrap_or_default(), &addresses),
        };
        dir.iter().for_each(|dir| note_directory(dir.as_ref()));
        let mut options = options.clone();
        if options.cert.is_none() {
            [options.cert, options.ca] = ["tls_cert", "tls_ca"].map(|key| self.file(key));
            options.key = self.file("tls_key").map(Into::into);
        }
        choose_certificate(&options, dir.as_deref().map(Path::new), &addresses)?;
        Ok(match (dir, pinned) {
            (None, None) => addresses,
            _ => list::identified(&addresses, pinned),
        })
    }

    pub fn get(&self, wanted: &str) -> Option<&str> {
        let found = self.settings.iter().find(|(key, _)| key == wanted);
        found.map(|(_, value)| value.as_str())
    }

    pub fn database(&self) -> &str {
        self.get("database").unwrap_or_default()
    }

    /// Returns the absolute path that a setting names.
    pub fn file(&self, key: &str) -> Option<String> {
        Some(self.folder().join(self.get(key)?).to_string_lossy().into_owned())
    }

    pub fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Writes the marker durably under a temporary name in its folder.
    pub fn draft(&self) -> Result<NamedTempFile> {
        self.write_draft(WRITTEN_AT)
    }

    /// Like `draft`, for a database that has content. The extension then refuses to open it in a new, empty cluster after a move.
    pub fn draft_converted(&self) -> Result<NamedTempFile> {
        self.write_draft(CONVERTED_AT)
    }

    fn write_draft(&self, origin: &str) -> Result<NamedTempFile> {
        if let Some(refusal) = reserved::refusal(self.database()) {
            return Err(Failure::new(refusal));
        }
        let lines = self.settings.iter().map(|(key, value)| match format::value_of(value) {
            Ok((_, None)) => format!("{key} = {value}\n"),
            _ => format!("{key} = '{value}'\n"),
        });
        let path = self.path.to_str().filter(|path| !path.contains(char::is_control));
        let origin = path.map(|path| format!("{origin}{path}\n")).unwrap_or_default();
        let mut text = format!("{PREFIX}{VERSION}\n{}{origin}end\n", lines.collect::<String>());
        // Avoids a multiple of 512 bytes. A file of such a size may be a database, so `has_usual_size` excludes it.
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

    /// Records that this marker stands for the database that the file `written` names. Fails if this host has another marker for
    /// that database.
    pub fn claim_database(&self, written: &Path) -> Result<()> {
        let record = || {
            let target = Target::of(&self.path, &format::read(written)?.ok()?)?;
            let other = target.record(&self.path, fs::metadata("/proc/self").ok()?.uid())?;
            Some(target.warning(&self.path, &other))
        };
        record().map_or(Ok(()), |conflict| Err(Failure::new(conflict)))
    }

    pub fn sync_folder(&self) -> Result<()> {
        let synced = File::open(self.folder()).and_then(|folder| folder.sync_all());
        synced.map_err(file_failed(self.folder()))
    }
}
