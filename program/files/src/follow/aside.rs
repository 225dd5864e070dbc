//! The directory that keeps the files which a host has set aside. Each volume in the folder has its own.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use crate::file::tree::{Directory, Place, parent};
use crate::file::volumes::mount_points;

pub const ASIDE: &str = ".dqlitepy-aside";

/// Measures what a host has set aside.
pub struct Aside {
    /// Leads to the folder, and beneath a mount over it.
    pub(crate) beneath: PathBuf,
    pub(crate) shown: PathBuf,
}

impl Aside {
    /// Returns the number of files, and the bytes that they take on the disk.
    pub fn totals(&self) -> (u64, u64) {
        let volumes = mount_points(&self.shown).into_iter().chain([PathBuf::new()]);
        let mut paths: Vec<_> = volumes.map(|it| self.beneath.join(it).join(ASIDE)).collect();
        let (mut files, mut bytes) = (0, 0);
        while let Some(path) = paths.pop() {
            match path.symlink_metadata() {
                Ok(found) if found.is_dir() => {
                    paths.extend(fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path()));
                }
                Ok(found) => (files, bytes) = (files + 1, bytes + found.len().min(512 * found.blocks())),
                Err(_) => {}
            }
        }
        (files, bytes)
    }
}

/// Creates the directories above the place that a path gets at this time. Also returns that place's path in the folder.
/// The place is on the volume of `near`, which is a directory above `path`.
pub(crate) fn prepare(root: &Directory, time: &str, path: &Path, near: &Path) -> io::Result<(Place, PathBuf)> {
    let status = |path: &Path| root.open(path).ok()??.0.metadata().ok();
    let device = near.ancestors().find_map(status).map(|it| it.dev());
    let above = near.ancestors();
    let volume = above.filter(|it| status(it).map(|it| it.dev()) == device).last();
    let mut original = volume.unwrap_or(Path::new("")).to_owned();
    let inner = Path::new(ASIDE)
        .join(time)
        .join(path.strip_prefix(&original).unwrap_or(path));
    let (target, mut directory) = (original.join(&inner), root.open(&original)?.ok_or(ErrorKind::NotFound)?);
    for (depth, name) in parent(&inner).iter().enumerate() {
        original.extend((depth >= 2).then_some(name));
        let made = DirBuilder::new().mode(0o700).create(directory.path().join(name));
        let Some(next) = directory.open(name.as_ref())? else {
            return Err(made.err().unwrap_or(ErrorKind::NotFound.into()));
        };
        // A program that walks its folder fails at a directory that it may not read.
        if made.is_ok() {
            let (model, mode) = match status(&original) {
                Some(model) => (model, 0o070),
                None => (directory.0.metadata()?, 0),
            };
            if chown(next.path(), Some(model.uid()), Some(model.gid())).is_ok() {
                let _ = fs::set_permissions(next.path(), Permissions::from_mode(0o700 | (model.mode() & mode)));
            }
        }
        directory = next;
    }
    Ok((directory.place(path), target))
}
