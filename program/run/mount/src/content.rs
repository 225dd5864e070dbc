//! Reads, writes, syncs and closes open files.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

use dqlitepy_files::Edit;
use dqlitepy_folder::protocol::{SQLITE_HEADER, journal_database};
use rustix::fs::FallocateFlags;

use crate::beneath::{self, announced_size, fail};
use crate::connection::{Caller, INDEX, WAL};
use crate::handle::{Handle, OpenFile, Writing, is_like_sqlite, is_writable};
use crate::limits;
use crate::lookup::is_superseded;
use crate::processes::{has_writer, is_exiting, is_same_process};
use crate::spool::IN_MEMORY;
use crate::tree::Tree;

impl Tree {
    pub(crate) fn read(&self, handle: u64, at: u64, length: usize, thread: u32) -> io::Result<Vec<u8>> {
        match &*self.handle(handle)? {
            Handle::File(open) => self.read_file(open, at, length, thread),
            Handle::Wal(connection) => connection.access(|view| view.read_wal(at, length)),
            Handle::Index(connection) => connection.access(|view| view.read_index(at, length)),
            Handle::Directory(_) => fail(libc::EISDIR),
        }
    }

    fn read_file(&self, open: &OpenFile, at: u64, length: usize, thread: u32) -> io::Result<Vec<u8>> {
        if let Some(connection) = self.connect_reader(open, thread)? {
            return connection.read(at, length, thread);
        }
        self.drop_twins_cache(open);
        let mut bytes = vec![0; length];
        let length = beneath::read_fully(target(open, &open.writing.lock())?, at, &mut bytes)?;
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Makes the kernel write back and forget what it has cached for the file's other inode, if it still knows that.
    fn drop_twins_cache(&self, open: &OpenFile) {
        let _ = open.twin.map(|twin| self.context.drop_cache(twin));
    }

    /// Fails if a write would use root's reserve on the disk for another user. The pages of a mapping count for the file's owner.
    pub(crate) fn spare_reserve(&self, handle: u64, user: Option<u32>, at: u64, length: u64) -> io::Result<()> {
        match &*self.handle(handle)? {
            Handle::File(open)
                if self.connection(open.node).is_none()
                    && limits::lacks_reserve(user.map_or_else(|| open.file.metadata().map(|it| it.uid()), Ok)?) =>
            {
                limits::spare_reserve_in(target(open, &open.writing.lock())?, at, length)
            }
            Handle::Wal(_) if at + length > IN_MEMORY && user.is_some_and(limits::lacks_reserve) => {
                limits::spare_reserve(&rustix::fs::statvfs(&self.context.cluster.directory)?, length)
            }
            _ => Ok(()),
        }
    }

    /// `flags` are the descriptor's present ones, or 0 for the pages of a mapping.
    pub(crate) fn write(&self, handle: u64, at: u64, bytes: &[u8], flags: i32, thread: u32) -> io::Result<()> {
        match &*self.handle(handle)? {
            Handle::File(open) => {
                // The lock of a SQLite would have made the file a database.
                if open.may_connect
                    && is_like_sqlite(open.flags)
                    && at == 0
                    && bytes.starts_with(SQLITE_HEADER)
                    && self.connection(open.node).is_none()
                {
                    let text = "SQLite writes without its locks, as with nolock=1 or the VFS unix-dotfile, so the commit would \
                        stay local. What to do: remove that setting, or keep the file local with --except";
                    return self
                        .context
                        .refuse(&self.covered_node(open.node).unwrap_or_default(), text);
                }
                if let Some(replacement) = &open.writing.lock().replacement {
                    replacement.note(at..at + bytes.len() as u64);
                }
                // A shell would ignore the error of `close`.
                if flags & libc::O_APPEND != 0
                    && open.flags & libc::O_TRUNC == 0
                    && open.writing.lock().is_untouched_database()
                {
                    let text = "a database cannot be appended to. What to do: copy a complete SQLite file over it";
                    return self
                        .context
                        .refuse(&self.covered_node(open.node).unwrap_or_default(), text);
                }
                // The file may be imported as soon as it is complete.
                if at == 0
                    && bytes.starts_with(SQLITE_HEADER)
                    && self.connection(open.node).is_none()
                    && self.covered_node(open.node).is_some()
                {
                    self.await_cut()?;
                }
                let length = bytes.len() as u64;
                let edit = if flags & libc::O_APPEND == 0 {
                    Edit::Write { at, length }
                } else {
                    Edit::Append(length)
                };
                self.modify(open, thread, edit, |file| match flags & libc::O_APPEND {
                    0 => file.write_all_at(bytes, at),
                    _ => beneath::append(file, bytes),
                })?;
                // The kernel asks for this sync only after a write through its cache.
                if open.twin.is_some() && flags & libc::O_DSYNC != 0 {
                    self.make_durable(open.node, &open.file, false)?;
                }
                Ok(())
            }
            Handle::Wal(connection) => {
                let written = connection.write_wal(at, bytes);
                self.context
                    .measured
                    .forget(&connection.database, connection.shown().0, thread);
                written
            }
            Handle::Index(connection) => connection.access(|view| view.write_index(at, bytes)),
            Handle::Directory(_) => fail(libc::EISDIR),
        }
    }

    fn modify(
        &self,
        open: &OpenFile,
        thread: u32,
        edit: Edit,
        change: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(connection) = self.connection(open.node) {
            return connection.access(|view| view.write());
        }
        let mut writing = open.writing.lock();
        if writing.writer.replace(thread).is_none() {
            open.set_busy(true);
        }
        writing.is_changed = true;
        writing.is_lost = writing.replacement.is_none() && is_superseded(&open.file.metadata()?);
        if writing.is_lost {
            let path = self.covered_node(open.node).unwrap_or_default();
            return self.context.refuse(
                &path,
                "it cannot be written, because SQLite has created a database there meanwhile",
            );
        }
        self.drop_twins_cache(open);
        let file = target(open, &writing)?;
        let changed = self.edit(open.node, file, edit, || change(file));
        self.drop_twins_cache(open);
        changed
    }

    pub(crate) fn truncate(&self, id: u64, handle: Option<u64>, size: u64, thread: u32) -> io::Result<()> {
        // A WAL begins anew with its next header.
        if id & (WAL | INDEX) != 0 {
            return Ok(());
        }
        let id = handle.map_or(id, |handle| self.serving_inode(id, handle));
        let handle = handle.map(|handle| self.handle(handle)).transpose()?;
        let Some(open) = handle.as_deref().and_then(Handle::file) else {
            self.refuse_alias(id)?;
            let file = beneath::reopen(&*self.changeable(id)?, libc::O_WRONLY)?;
            return self.edit(id, &file, Edit::Resize(size), || file.set_len(size));
        };
        // .NET copies over a file in this way.
        if size == 0
            && self.connection(id).is_some_and(|connection| !connection.is_sqlite)
            && let Some(path) = self.covered_node(id)
            && let Some(replacement) = self.replacement(&path, true, thread)?
        {
            open.writing.lock().replacement = Some(replacement);
            self.nodes.lock().get(id)?.connection = None;
        }
        if size == 0 {
            let is_new = self.begin_upload(id, &open.file, &open.file.metadata()?, true)?;
            open.writing.lock().is_new = is_new;
        }
        self.modify(open, thread, Edit::Resize(size), |file| file.set_len(size))
    }

    pub(crate) fn allocate(&self, handle: u64, at: u64, length: u64, mode: i32, thread: u32) -> io::Result<()> {
        let mode = FallocateFlags::from_bits_retain(mode.cast_unsigned());
        let edit = if FallocateFlags::KEEP_SIZE.contains(mode) {
            Edit::Allocate
        } else {
            Edit::Write { at, length }
        };
        match self.handle(handle)?.file() {
            Some(open) => self.modify(open, thread, edit, |file| {
                Ok(rustix::fs::fallocate(file, mode, at, length)?)
            }),
            None => Ok(()),
        }
    }

    pub(crate) fn sync(&self, id: u64, handle: u64, only_data: bool) -> io::Result<()> {
        let id = self.serving_inode(id, handle);
        match &*self.handle(handle)? {
            Handle::File(open) if self.connection(id).is_some() || open.writing.lock().replacement.is_some() => Ok(()),
            Handle::File(open) => self.make_durable(id, &open.file, only_data),
            Handle::Wal(connection) => connection.access(|view| view.sync_wal()),
            Handle::Index(_) => Ok(()),
            Handle::Directory(_) => self.make_durable(id, &beneath::reopen(&*self.locate(id)?, libc::O_RDONLY)?, false),
        }
    }

    /// Handles each `close`. The kernel does not tell which is the last, so that of the writing process counts.
    pub(crate) fn close(&self, handle: u64, caller: Caller) -> io::Result<()> {
        match &*self.handle(handle)? {
            Handle::File(open) => {
                let mut writing = open.writing.lock();
                let is_writer = writing
                    .writer
                    .is_some_and(|writer| is_same_process(writer, caller.thread));
                // The database would fill the gaps of a restorer that has died, and the mixture can pass all checks.
                if let Some(replacement) = &writing.replacement
                    && !replacement.truncates
                    && is_same_process(replacement.process, caller.thread)
                    && !replacement.gaps().is_empty()
                    && is_exiting(caller.thread)
                {
                    let _ = replacement.spoil();
                }
                let finished = if is_writer {
                    self.finish(open, &mut writing)
                } else {
                    self.finish_unwritten(open, &writing, caller.thread)
                };
                let finished = finished.and_then(|()| self.finish_upload(open, &mut writing, caller.thread));
                let _ = self.nodes.lock().get(open.node).map(|node| node.note_close(handle));
                self.locks
                    .close(handle, caller.owner, &|other| self.is_same_file(open.node, other));
                finished
            }
            Handle::Wal(connection) => connection.close_wal(caller),
            Handle::Index(_) | Handle::Directory(_) => Ok(()),
        }
    }

    /// Has the folder import what was written.
    fn finish(&self, open: &OpenFile, writing: &mut Writing) -> io::Result<()> {
        writing.writer = None;
        open.set_busy(false);
        if writing.is_lost {
            return fail(libc::ESTALE);
        }
        if !std::mem::take(&mut writing.is_changed) {
            return Ok(());
        }
        let file = target(open, writing)?;
        let found = file.metadata()?;
        let is_complete = announced_size(file).is_some_and(|size| size <= found.len());
        if let Some(replacement) = &writing.replacement {
            return match (self.pause_restore(open.node, replacement), is_complete) {
                (true, _) => Ok(()),
                (_, true) => replacement.finish(),
                _ => fail(libc::EIO),
            };
        }
        if is_complete {
            self.expire_name(&found);
        }
        // The watchers beneath learn of the close now, before the program's next commit.
        let path = self.path(open.node).unwrap_or_default();
        if beneath::reopen(&open.file, libc::O_WRONLY).is_err()
            && let Ok(_turn) = self.turn(false)
            && open
                .file
                .set_permissions(Permissions::from_mode(found.mode() | libc::S_IWUSR))
                .is_ok()
        {
            let _ = beneath::reopen(&open.file, libc::O_WRONLY);
            open.file.set_permissions(found.permissions())?;
        }
        if let Some(path) = self
            .covered(&path)
            .filter(|path| is_complete || journal_database(path).is_some())
        {
            self.context.folder.written(&path, found.ino())?;
        }
        writing.awaits_close = writing.is_new;
        Ok(())
    }

    /// Has the folder judge a mere truncation at the last `close`. A shell closes such a descriptor too, but keeps a duplicate.
    fn finish_unwritten(&self, open: &OpenFile, writing: &Writing, thread: u32) -> io::Result<()> {
        let Some(replacement) = writing.replacement.as_ref().filter(|it| it.size() == Some(0)) else {
            return Ok(());
        };
        match has_writer([open.node, self.node(open.node)?.alias.unwrap_or(open.node)], thread) {
            true => Ok(()),
            false => replacement.finish(),
        }
    }

    /// Ends a handle, some time after its last descriptor and mapping. That also finishes its replacement.
    pub(crate) fn release(&self, id: u64, number: u64) {
        let id = self.serving_inode(id, number);
        let handle = self.handles.lock().remove(&number);
        self.locks.release(number);
        if handle
            .as_deref()
            .and_then(Handle::file)
            .is_some_and(|open| open.may_connect)
        {
            self.context.gate.leave(id);
        }
        // The inode can keep the descriptor of an ordinary reader, which spares two system calls.
        if let Some(open) = handle.as_deref().and_then(Handle::file)
            && (open.may_connect || is_writable(open.flags))
        {
            self.nodes.lock().return_file(id, &open.file);
        }
        self.release_node(id);
    }
}

/// Returns the file that has the handle's bytes.
fn target<'a>(open: &'a OpenFile, writing: &'a Writing) -> io::Result<&'a File> {
    match &writing.replacement {
        Some(replacement) => replacement.file(),
        None => Ok(&open.file),
    }
}
