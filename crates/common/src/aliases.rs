//! Detects whether two markers on this host refer to the same database. A marker is a text file that names a replicated database.
//!
//! Different processes open markers at different times. So a small record file for each database saves the path of the marker that
//! was opened first. Detection is best effort, because that file may be missing. A record is ignored if the marker at the saved
//! path no longer names the database.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::marker::{self, Content};

/// Identifies a replicated database by its name and location, as read from a marker file (a text file that stands in for the
/// database). The cluster is not asked to confirm these values.
pub struct Target {
    database: String,
    /// The address of this host's node, if the marker file configures one. Otherwise the addresses of the cluster's members,
    /// sorted. A marker is a text file that names a replicated database.
    addresses: Vec<String>,
    pub dir: Option<PathBuf>,
}

impl Target {
    /// Identifies a database from the `content` of the marker at `path`. A marker is a text file that stands in for a SQLite file.
    /// Returns None if the marker names no node or sets `alias = yes`. That setting lets several markers refer to one database.
    pub fn of(path: &Path, content: &Content) -> Option<Self> {
        let addresses = content.get("address").or(content.get("cluster"));
        let addresses = addresses.or(content.get("dir").and(Some("")))?.split(',');
        let mut addresses: Vec<String> = addresses.map(|address| address.trim().to_owned()).collect();
        addresses.retain(|address| !address.is_empty());
        addresses.sort();
        let dir = content.dir(path).map(|dir| fs::canonicalize(&dir).unwrap_or(dir));
        (content.get("alias").and_then(super::setting::switch) != Some(true)).then(|| Self {
            database: content.database(path).to_owned(),
            addresses,
            dir,
        })
    }

    /// Returns true if the file at `path` is a marker for this database. A marker is a text file that stands in for a SQLite file.
    pub fn is_named_by(&self, path: &Path) -> bool {
        let other = marker::read(path).and_then(|content| Self::of(path, &content.ok()?));
        other.is_some_and(|other| {
            let is_same_node = self
                .dir
                .as_ref()
                .zip(other.dir.as_ref())
                .map(|(ours, theirs)| ours == theirs);
            let shares_address = || self.addresses.iter().any(|address| other.addresses.contains(address));
            self.database == other.database && is_same_node.unwrap_or_else(shares_address)
        })
    }

    /// Records `path` on disk as this database's marker. A marker is a text file that stands in for a SQLite file. Returns the
    /// path of another marker instead, if one is already recorded for the database. `user` is this process's user id.
    pub fn record(&self, path: &Path, user: u32) -> Option<PathBuf> {
        let mut hasher = DefaultHasher::new();
        (&self.database, self.addresses.first()).hash(&mut hasher);
        let name = format!("marker-{:016x}", hasher.finish());
        // The data directory lasts longer and serves all users, but no node may have used it yet, and clients have none.
        let dir = self.dir.clone().filter(|dir| dir.join("info.yaml").exists());
        let records = dir.into_iter().chain(private_folder(user));
        let records: Vec<(PathBuf, Option<PathBuf>)> =
            records.map(|it| (it.join(&name), read(&it.join(&name)))).collect();
        let mut recorded = records.iter().filter_map(|(_, recorded)| recorded.as_deref());
        if let Some(other) = recorded.find(|other| !is_same_place(other, path) && self.is_named_by(other)) {
            return Some(other.to_owned());
        }
        for (record, _) in records.iter().filter(|(_, recorded)| recorded.as_deref() != Some(path)) {
            // Another user may own the directory, so a link in it must not be followed.
            let _ = fs::remove_file(record);
            let _ = fs::File::create_new(record).and_then(|mut file| file.write_all(path.as_os_str().as_bytes()));
        }
        None
    }

    pub fn warning(&self, path: &Path, other: &Path) -> String {
        format!(
            "the markers {} and {} name the same database, {}, so a change through one is a change of both. What to do: give \
             the new one another name with \"database = NAME\" or --database, or say \"alias = yes\" or --alias if they are meant to \
             share it",
            path.display(),
            other.display(),
            self.database
        )
    }
}

/// Returns true if both paths have the same file name and the same parent directory, even through different mounts or symlinks.
pub fn is_same_place(one: &Path, other: &Path) -> bool {
    let folder = |path: &Path| fs::metadata(path.parent()?).ok().map(|it| (it.dev(), it.ino()));
    one == other || (one.file_name() == other.file_name() && folder(one).is_some_and(|it| Some(it) == folder(other)))
}

fn read(record: &Path) -> Option<PathBuf> {
    let found = record.symlink_metadata().ok()?;
    (found.is_file() && found.len() <= marker::LONGEST).then_some(())?;
    Some(OsString::from_vec(fs::read(record).ok()?).into())
}

/// Creates and returns the user's private directory in /tmp. Returns None if that path is not a directory owned by `user`. The
/// directory records the path of each replicated database's marker. A marker is a text file that stands in for a SQLite file.
fn private_folder(user: u32) -> Option<PathBuf> {
    // Not TMPDIR, which differs between the processes that have to find each other.
    let folder = PathBuf::from(format!("/tmp/dqlitepy-markers-{user}"));
    let _ = DirBuilder::new().mode(0o700).create(&folder);
    let found = folder.symlink_metadata().ok()?;
    (found.is_dir() && found.uid() == user).then_some(folder)
}
