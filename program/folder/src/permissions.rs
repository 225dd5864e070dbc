//! Gives databases and their directories the same mode and owner on all hosts. Here a directory's path ends with a slash.
//!
//! What a program has chosen is applied exactly, and once: the file `run.access` in the data directory tells how far a host has come.
//! Where hosts merely find different modes, as after an upgrade, the narrower one wins.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::Path;

use dqlitepy_base::failure::Result;
use rustix::fs::{Mode, OFlags, openat};

use crate::catalog::{Access, Occasion, Recorded};
use crate::folder::{Change, Folder};
use crate::host::lock;
use crate::rule::is_relative;
use crate::{fence, placeholder};

const POSITION: &str = "run.access";
/// The bits of the group and of all other users.
const SHARED: u32 = 0o077;

impl Access {
    /// Translates another host's access for a directory with this owner. Hosts may number their users differently, so a file
    /// of its directory's owner stays that. Root is the same everywhere, and so tells nothing about the numbers.
    fn below(self, parent: [u32; 2]) -> Self {
        let follows = |at: usize| parent[at] != 0 && [0, self.owner[at]].contains(&self.parent[at]);
        let owner = [0, 1].map(|at| if follows(at) { parent[at] } else { self.owner[at] });
        Self { owner, parent, ..self }
    }

    fn is_narrower(self, other: Self) -> bool {
        other.mode & !self.mode & SHARED != 0
    }

    /// Returns what becomes of this host's access, if it has applied the programs' choices up to the id `seen`.
    /// `top` owns the folder.
    fn merge(self, row: &Recorded, seen: i64, top: [u32; 2]) -> Self {
        let wanted = row.access.below(self.parent);
        let is_inherited =
            |at: usize| [self.parent[at], top[at]].contains(&self.owner[at]) && !self.is_narrower(wanted);
        let gives_way = |at: usize| row.owner_set > seen || is_inherited(at);
        Self {
            mode: if row.mode_set > seen {
                wanted.mode
            } else {
                self.mode & (wanted.mode | !SHARED)
            },
            owner: [0, 1].map(|at| {
                if gives_way(at) {
                    wanted.owner[at]
                } else {
                    self.owner[at]
                }
            }),
            ..self
        }
    }
}

/// A file or a directory of this host.
struct Local {
    file: File,
    inode: u64,
    access: Access,
}

impl Local {
    /// Gives it this access as far as this user may. Some file systems have none.
    fn set(&self, wanted: Access) {
        let (path, [user, group]) = (
            format!("/proc/self/fd/{}", self.file.as_raw_fd()),
            wanted.owner.map(Some),
        );
        // A second name may be that of anybody's file.
        let Some(found) = self.file.metadata().ok().filter(|it| it.is_dir() || it.nlink() == 1) else {
            return;
        };
        if wanted.owner != self.access.owner {
            let _ = chown(&path, user, group).or_else(|_| chown(&path, None, group));
        }
        let needed = match (rustix::process::geteuid().is_root(), found.is_dir()) {
            (true, _) => 0,
            (_, true) => libc::S_IRWXU,
            _ => libc::S_IRUSR,
        };
        if wanted.mode != self.access.mode {
            let _ = fs::set_permissions(&path, Permissions::from_mode(wanted.mode | needed));
        }
    }
}

/// Returns the directories of a path, the outermost first.
fn directories_of(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..=end])
}

impl Folder {
    /// Follows no symbolic link, because this process may have more rights than the program.
    fn local(&self, path: &str) -> Option<Local> {
        let names = Some(path.trim_end_matches('/')).filter(|it| is_relative(it) && self.rule.is_direct(it))?;
        let (mut file, mut parent) = (File::open(&self.rule.root).ok()?, [0; 2]);
        for name in names.split('/') {
            parent = file.metadata().map(|it| [it.uid(), it.gid()]).ok()?;
            file = openat(
                &file,
                name,
                OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
                Mode::empty(),
            )
            .ok()?
            .into();
        }
        let found = file.metadata().ok()?;
        let (fits, bits) = if path.ends_with('/') {
            (found.is_dir(), 0o3777)
        } else {
            (found.is_file(), 0o777)
        };
        let access = Access {
            mode: found.mode() & bits,
            owner: [found.uid(), found.gid()],
            parent,
        };
        fits.then(|| Local {
            file,
            inode: found.ino(),
            access,
        })
    }

    pub(crate) fn local_access(&self, path: &str) -> Option<Access> {
        self.local(path).map(|it| it.access)
    }

    /// Returns the access that a new file at this path gets from its directory.
    pub(crate) fn inherited_access(&self, path: &str) -> io::Result<Access> {
        let file = self.rule.path(path);
        let found = fs::metadata(file.parent().unwrap_or(&file))?;
        let owner = [found.uid(), found.gid()];
        Ok(Access {
            mode: found.mode() & 0o666,
            owner,
            parent: owner,
        })
    }

    /// Remembers a path's access, to tell a program's later changes from this process's own.
    pub(crate) fn note_access(&self, path: &str) {
        if let Some(local) = self.local(path) {
            lock(&self.access).insert(path, (local.inode, local.access), |other| {
                self.rule.path(other).exists()
            });
        }
    }

    /// Returns the remembered and the present access, if they differ.
    fn changed_access(&self, path: &str) -> Option<[Access; 2]> {
        let (inode, before) = *lock(&self.access).get(path)?;
        let now = self.local(path).filter(|it| it.inode == inode)?.access;
        ((before.mode, before.owner) != (now.mode, now.owner)).then_some([before, now])
    }

    /// Returns the path, with a directory's slash, if it has a mode or an owner that the other hosts have to get.
    pub(crate) fn unpublished(&self, path: &str) -> Option<String> {
        [path.to_owned(), format!("{path}/")]
            .into_iter()
            .find(|it| self.changed_access(it).is_some())
    }

    /// Replicates a `chmod` or a `chown`.
    pub(crate) fn publish_access(&self, path: &str) -> Result<()> {
        self.unpublished(path)
            .map_or(Ok(()), |path| self.change().publish_access(&path))
    }
}

impl Change<'_> {
    /// Returns the name of a path's row, if the other hosts have that path.
    fn row_name(&self, path: &str) -> Result<Option<String>> {
        match path.ends_with('/') {
            true => Ok(self.folder.catalog.access(path)?.map(|_| path.to_owned())),
            false => self.folder.catalog.find(path),
        }
    }

    fn publish_access(&self, path: &str) -> Result<()> {
        let folder = self.folder;
        let Some([before, now]) = folder.changed_access(path) else {
            return Ok(());
        };
        let mut rows = Vec::new();
        if let Some(name) = self.row_name(path)?.filter(|_| !folder.is_waiting()) {
            rows.extend((before.mode != now.mode).then(|| (name.clone(), now, Occasion::Chmod)));
            if before.owner != now.owner {
                rows.push((name, now, Occasion::Chown));
                let inner: Vec<String> = lock(&folder.access)
                    .keys()
                    .filter(|it| Path::new(it).parent() == Some(path.as_ref()))
                    .cloned()
                    .collect();
                for path in inner {
                    let row = self.row_name(&path)?.zip(folder.local_access(&path));
                    rows.extend(row.map(|(name, access)| (name, access, Occasion::Parent)));
                }
            }
        }
        let fence = lock(&folder.fence).clone();
        fence::scope(&fence, || folder.catalog.record_access(&rows))?;
        // Not the present access, which may have changed again.
        if let Some(noted) = lock(&folder.access).get_mut(path) {
            noted.1 = now;
        }
        Ok(())
    }

    /// Records the directories of a path, before the other hosts learn of it.
    pub(crate) fn share_directories(&self, path: &str) -> Result<()> {
        let (folder, mut rows) = (self.folder, Vec::new());
        for directory in directories_of(path) {
            if folder.catalog.access(directory)?.is_none() {
                folder.note_access(directory);
                rows.extend(
                    folder
                        .local_access(directory)
                        .map(|it| (directory.to_owned(), it, Occasion::Found)),
                );
            }
            self.publish_access(directory)?;
        }
        folder.catalog.record_access(&rows)
    }

    /// Creates the directories of a path, and protects those that exist. The next step reports an obstacle.
    pub(crate) fn prepare_directories(&self, path: &str) -> Result<()> {
        let Folder { rule, catalog, .. } = self.folder;
        for directory in directories_of(path).take_while(|it| rule.is_direct(it)) {
            match catalog.access(directory)? {
                Some(row) if fs::DirBuilder::new().mode(0o700).create(rule.path(directory)).is_ok() => {
                    self.impose(directory, &row);
                    self.folder.note_access(directory);
                }
                Some(row) if Some(row.changed) > self.notes.access_seen => self.adopt(directory, &row),
                Some(_) => {}
                None => drop(placeholder::create_directories(&rule.root, Path::new(directory))),
            }
        }
        Ok(())
    }

    /// Gives a new file or directory the recorded access.
    pub(crate) fn impose(&self, path: &str, row: &Recorded) {
        if let Some(local) = self.folder.local(path) {
            local.set(row.access.below(local.access.parent));
        }
    }

    fn adopt(&self, path: &str, row: &Recorded) {
        let folder = self.folder;
        let is_replicated = path
            .strip_suffix('/')
            .map_or_else(|| folder.covers(path), |it| folder.rule.covers(it));
        // A change on this host is newer, and about to be published.
        if is_replicated
            && folder.changed_access(path).is_none()
            && let Some(local) = folder.local(path)
            && let Ok(top) = fs::metadata(&folder.rule.root)
        {
            let seen = self.notes.access_seen.unwrap_or(i64::MAX);
            let mut wanted = local.access.merge(row, seen, [top.uid(), top.gid()]);
            // `--files` knows every change of such a mode, whereas the row may have that of a host that was absent.
            if path.strip_suffix('/').is_some_and(|it| folder.rule.is_among_files(it)) {
                wanted.mode = local.access.mode;
            }
            local.set(wanted);
            folder.note_access(path);
        }
    }

    /// Applies the rows up to this id of the log.
    pub(crate) fn follow_access(&mut self, last: i64) -> Result<()> {
        let (folder, seen) = (self.folder, self.notes.access_seen);
        let rows = folder.catalog.changed_access(seen.unwrap_or_default())?;
        for (path, row) in rows
            .iter()
            .filter(|(path, row)| row.changed <= last || path.ends_with('/'))
        {
            self.adopt(path, row);
        }
        // A later row may have a path that this host lacks so far. Its earlier choices must still count in the next round.
        let choices = rows
            .iter()
            .filter(|(_, row)| row.changed > last)
            .flat_map(|(_, row)| [row.mode_set, row.owner_set]);
        let last = choices
            .filter(|id| *id > seen.unwrap_or(last))
            .fold(last, |last, id| last.min(id - 1));
        self.notes.access_seen = Some(last);
        if !rows.is_empty() || seen.is_none() {
            // Without the file, the next start only narrows modes.
            let _ = fs::write(folder.rule.directory.join(POSITION), format!("{last}\n"));
        }
        Ok(())
    }

    /// Reads how far this host has come before its stop.
    pub(crate) fn resume_access(&mut self) {
        let text = fs::read_to_string(self.folder.rule.directory.join(POSITION)).unwrap_or_default();
        self.notes.access_seen = text.strip_suffix('\n').and_then(|it| it.parse().ok());
    }

    /// Ends a start: applies what this host has missed, and records the paths that have no row or are more private here.
    pub(crate) fn compare_access(&mut self) -> Result<()> {
        let (folder, last) = (self.folder, lock(&self.folder.position).id);
        self.follow_access(last)?;
        let rows: BTreeMap<_, _> = folder.catalog.changed_access(0)?.into_iter().collect();
        let (mut names, mut found) = (folder.catalog.live()?, Vec::new());
        let directories: Vec<_> = names
            .keys()
            .chain(rows.keys())
            .flat_map(|it| directories_of(it))
            .map(str::to_owned)
            .collect();
        names.extend(directories.into_iter().map(|it| (it.clone(), it)));
        for (path, name) in names {
            folder.note_access(&path);
            let is_news = |own: &Access| {
                rows.get(&path)
                    .is_none_or(|row| row.mode_set <= last && own.is_narrower(row.access))
            };
            found.extend(
                folder
                    .local_access(&path)
                    .filter(is_news)
                    .map(|it| (name, it, Occasion::Found)),
            );
        }
        folder.catalog.record_access(&found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(mode: u32, owner: u32, parent: u32) -> Access {
        Access {
            mode,
            owner: [owner; 2],
            parent: [parent; 2],
        }
    }

    #[test]
    fn only_the_owner_of_the_directory_gets_another_number() {
        for [owner, there, here, expected] in [
            [5, 5, 7, 7],
            [6, 5, 7, 6],
            [0, 5, 7, 0],
            [5, 0, 0, 5],
            [5, 5, 0, 5],
            [5, 0, 7, 7],
        ] {
            assert_eq!(access(0, owner, there).below([here; 2]).owner, [expected; 2]);
        }
    }

    #[test]
    fn only_a_new_choice_widens_a_mode() {
        let row = Recorded {
            access: access(0o664, 5, 0),
            changed: 9,
            mode_set: 8,
            owner_set: 0,
        };
        assert_eq!(access(0o606, 6, 0).merge(&row, 8, [0; 2]), access(0o604, 6, 0));
        assert_eq!(access(0o606, 0, 0).merge(&row, 7, [0; 2]), access(0o664, 0, 0));
        assert_eq!(access(0o666, 0, 0).merge(&row, 8, [0; 2]), access(0o664, 5, 0));
    }
}
