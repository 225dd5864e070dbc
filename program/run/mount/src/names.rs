//! Creates, links, renames and removes files. Where a database may be concerned, the folder decides, and asks for the call.

use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::sync::Arc;

use dqlitepy_folder::protocol::{self, Content, JOURNAL_REFUSAL, PLACEHOLDER_SIZE, TEMPORARY_PREFIX};
use dqlitepy_folder::{Mover, untouched};
use rustix::fs::{AtFlags, CWD, FileType, Mode, RenameFlags, renameat_with};
use tempfile::NamedTempFile;

use crate::attributes::Birth;
use crate::beneath::{self, Place, announced_size, fail, has_pages, path_of};
use crate::caching::LATEST_EXPIRY;
use crate::limits;
use crate::lookup::Description;
use crate::tree::Tree;

pub(crate) enum Kind<'a> {
    Directory,
    Link(&'a Path),
    /// The mode has the type, and this is the device's number.
    Special(u32),
}

fn may_hold_data(found: &Metadata) -> bool {
    found.is_dir() || has_pages(found) || (found.is_file() && found.len() == PLACEHOLDER_SIZE)
}

impl Tree {
    pub(crate) fn make(&self, place: &Place, birth: Birth, kind: &Kind<'_>) -> io::Result<Description> {
        let _turn = self.turn(true)?;
        let (directory, name) = (self.changeable(place.parent)?, &place.name);
        let file = birth.create(&directory, |mode| {
            let mode = Mode::from_raw_mode(mode);
            match *kind {
                Kind::Directory => rustix::fs::mkdirat(&*directory, name, mode),
                Kind::Link(target) => rustix::fs::symlinkat(target, &*directory, name),
                Kind::Special(device) => rustix::fs::mknodat(
                    &*directory,
                    name,
                    FileType::from_raw_mode(birth.mode),
                    mode,
                    device.into(),
                ),
            }?;
            beneath::child(&directory, name)
        })?;
        if matches!(kind, Kind::Directory) {
            self.announce_directory(place, true);
        }
        self.enter(place, &file, &file.metadata()?)
    }

    fn announce_directory(&self, place: &Place, exists: bool) {
        if let Some(path) = self.path_at(place).ok().and_then(|path| self.covered(&path)) {
            self.context.folder.announce_directory(&path, exists);
        }
    }

    /// Refuses a hard link to a database, and its truncation.
    pub(crate) fn refuse_alias(&self, id: u64) -> io::Result<()> {
        match self
            .covered_node(id)
            .filter(|path| self.context.folder.shown_database(path).is_some())
        {
            Some(path) => self.context.folder.refuse_alias(&path),
            None => Ok(()),
        }
    }

    pub(crate) fn link(&self, id: u64, place: &Place) -> io::Result<Description> {
        self.refuse_alias(id)?;
        let (file, directory) = (self.changeable(id)?, self.changeable(place.parent)?);
        let _turn = self.turn(true)?;
        rustix::fs::linkat(CWD, path_of(&file), &*directory, &place.name, AtFlags::SYMLINK_FOLLOW)?;
        self.enter(place, &file, &file.metadata()?)
    }

    pub(crate) fn remove_directory(&self, place: &Place) -> io::Result<()> {
        let (directory, found) = self.examine(place)?;
        let _turn = self.turn_to_vacate(&[&found], false)?;
        rustix::fs::unlinkat(&*self.changeable(place.parent)?, &place.name, AtFlags::REMOVEDIR)?;
        self.retain(&directory, place);
        self.announce_directory(place, false);
        Ok(())
    }

    pub(crate) fn remove(&self, place: &Place, thread: u32) -> io::Result<()> {
        // SQLite accepts this error, and the kernel keeps the directory's attributes.
        if self.private_side_file(place, thread).is_some() || self.deletes_private_index(place, thread) {
            return fail(libc::ENOENT);
        }
        let (directory, (file, found)) = (self.changeable(place.parent)?, self.examine(place)?);
        self.context.folder.require_leader(&[self.path_at(place)?])?;
        if self.is_database(&self.path_at(place)?) {
            // A removal must work on a full disk too.
            let _ = self.await_cut();
        }
        let _turn = self.turn_to_vacate(&[&found], false)?;
        let mut call = || {
            let _moving = self.moving.write();
            rustix::fs::unlinkat(&*directory, &place.name, AtFlags::empty())?;
            self.retain(&file, place);
            self.nodes.lock().moved(&[], &[(place, None)]);
            Ok(())
        };
        let Some(path) = self.covered(&self.path_at(place)?).filter(|_| may_hold_data(&found)) else {
            return call();
        };
        self.connect_readers(place, thread);
        self.context.folder.remove(&path, &mut call)
    }

    /// Keeps a directory or a file that has lost the name by which it was found, until the kernel forgets it.
    fn retain(&self, file: &File, place: &Place) {
        if let Ok(found) = file.metadata()
            && let is_database = (found.len() == PLACEHOLDER_SIZE || announced_size(file).is_some())
            && let Ok(node) = self.nodes.lock().get(self.number(&found))
        {
            // With another name, it may stay in the kernel's cache for long.
            let is_needed =
                |it: &File| found.nlink() == 0 || (node.place.as_ref() == Some(place) && limits::can_spare(it));
            match file.try_clone().ok().filter(is_needed).map(Arc::new) {
                Some(kept) if !is_database => node.removed = Some(kept),
                Some(kept) if found.nlink() == 0 => node.database_file = Some(kept),
                _ => {}
            }
            // The kernel makes no lookup that would tell the remaining name of a hard link.
            node.cached_name
                .take_if(|(name, given)| name == place || given.elapsed() > LATEST_EXPIRY);
            if let Some((name, _)) = &node.cached_name {
                node.place = Some(name.clone());
            }
        }
    }

    pub(crate) fn rename(&self, from: &Place, to: &Place, flags: u32, thread: u32) -> io::Result<()> {
        // The kernel moves a cached name with its file, also to a path that must not be cached.
        let moves = [(from, to), (to, from)];
        let uncacheable: Vec<_> = moves[..=usize::from(flags & libc::RENAME_EXCHANGE != 0)]
            .iter()
            .filter_map(|(old, new)| {
                let (file, found) = self.examine(old).ok()?;
                (!self.is_cacheable(&self.path_at(new).ok()?, &file, &found)).then_some(found)
            })
            .collect();
        self.move_file(from, to, flags, thread)?;
        for found in &uncacheable {
            self.expire_name(found);
        }
        Ok(())
    }

    fn move_file(&self, from: &Place, to: &Place, flags: u32, thread: u32) -> io::Result<()> {
        let (paths, flags) = (
            [self.path_at(from)?, self.path_at(to)?],
            RenameFlags::from_bits_retain(flags),
        );
        paths.iter().try_for_each(|path| self.protect(path))?;
        let ((file, found), replaced) = (self.examine(from)?, self.examine(to).ok());
        let (source, target) = (self.locate(from.parent)?, self.locate(to.parent)?);
        let ends: Vec<&Metadata> = std::iter::once(&found)
            .chain(replaced.as_ref().map(|it| &it.1))
            .collect();
        self.context.folder.require_leader(&paths)?;
        if paths.iter().any(|path| self.is_database(path)) {
            self.await_cut()?;
        }
        let _alone = found.is_dir().then(|| self.one_directory_at_a_time());
        let _turn = self.turn_to_vacate(&ends, true)?;
        let call = |flags: RenameFlags| {
            let _moving = self.moving.write();
            renameat_with(&*source, &from.name, &*target, &to.name, flags)?;
            if let Some((file, _)) = replaced.as_ref().filter(|_| !flags.contains(RenameFlags::EXCHANGE)) {
                self.retain(file, to);
            }
            let ids: Vec<u64> = ends.iter().map(|it| self.number(it)).collect();
            self.nodes.lock().moved(
                &ids,
                &[
                    (from, Some(to)),
                    (to, flags.contains(RenameFlags::EXCHANGE).then_some(from)),
                ],
            );
            io::Result::Ok(())
        };
        let [old, new] = paths.map(|path| path.into_os_string().into_string().ok());
        if from == to {
            return Ok(());
        }
        if !RenameFlags::NOREPLACE.contains(flags) {
            let mut aliased = [old, new]
                .into_iter()
                .flatten()
                .filter(|_| ends.iter().copied().any(may_hold_data));
            return aliased
                .try_for_each(|path| self.context.folder.refuse_alias(&path))
                .and_then(|()| call(flags));
        }
        if let Some(path) = new.clone()
            && let Some(database) = protocol::journal_database(&path)
            && protocol::is_hot_journal(&path_of(&source).join(&from.name))
        {
            if self.context.folder.database(database)?.is_some() {
                return self.context.refuse(&path, JOURNAL_REFUSAL);
            }
            call(flags)?;
            return self.context.folder.written(&path, found.ino());
        }
        let content = match found.len() {
            _ if !ends.iter().copied().any(may_hold_data) => return call(flags),
            _ if found.is_dir() => Content::Directory,
            PLACEHOLDER_SIZE => Content::Placeholder,
            _ if announced_size(&file).is_some() => Content::Sqlite,
            _ => Content::Other,
        };
        self.connect_readers(to, thread);
        let mut renaming = Renaming {
            open: &|| self.open_source(from, &file),
            rename: &call,
            model: &found,
            target: (&target, to),
            flags,
            draft: None,
        };
        self.context.folder.rename(
            [old.as_deref(), new.as_deref()],
            flags.is_empty(),
            content,
            &mut renaming,
        )
    }

    /// Opens a plain SQLite file that gets a replicated path.
    fn open_source(&self, place: &Place, file: &File) -> io::Result<File> {
        for suffix in ["-wal", "-journal"] {
            let (mut part, mut first) = (place.clone(), [0]);
            part.name.push(suffix);
            // A journal that begins with zeros is that of a finished transaction.
            if let Some((journal, _)) = self.examine(&part).ok().filter(|it| it.1.is_file())
                && File::open(path_of(&journal))?.read(&mut first)? == 1
                && first != [0]
            {
                let name = place.name.display();
                self.context.folder.warn(format!(
                    "{name} was not renamed, because {name}{suffix} holds a part of its data. What to do: close the database first"
                ));
                return fail(libc::EBUSY);
            }
        }
        untouched::open(&path_of(file), 0)
    }
}

/// A rename that may concern a database.
struct Renaming<'a> {
    open: &'a dyn Fn() -> io::Result<File>,
    rename: &'a dyn Fn(RenameFlags) -> io::Result<()>,
    /// Has the owner and the permissions for a database that becomes a plain file.
    model: &'a Metadata,
    target: (&'a File, &'a Place),
    flags: RenameFlags,
    draft: Option<NamedTempFile>,
}

impl Mover for Renaming<'_> {
    fn source(&mut self) -> io::Result<File> {
        (self.open)()
    }

    fn store(&mut self, mut content: File) -> io::Result<()> {
        let draft = NamedTempFile::with_prefix_in(TEMPORARY_PREFIX, path_of(self.target.0))?;
        let file = self.draft.insert(draft).as_file_mut();
        io::copy(&mut content, file)?;
        let _ = fchown(&*file, Some(self.model.uid()), Some(self.model.gid()));
        let _ = file.set_permissions(self.model.permissions());
        file.sync_all()
    }

    fn call(&mut self) -> io::Result<()> {
        let ((directory, place), Some(draft)) = (self.target, self.draft.take()) else {
            return (self.rename)(self.flags);
        };
        // A second draft replaces the first.
        let flags = std::mem::replace(&mut self.flags, RenameFlags::empty());
        renameat_with(CWD, draft.path(), directory, &place.name, flags)?;
        File::open(path_of(directory))?.sync_all()
    }
}
