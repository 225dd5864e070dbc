//! The mount's side of ordered files: each change of the folder takes a turn, and each write marks its blocks.

use std::cell::LazyCell;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use dqlitepy_folder::protocol::SQLITE_HEADER;
use dqlitepy_folder::untouched;
use dqlitepy_folder::{Patterns, lock};

use crate::file::hash::Blocks;
use crate::file::patch::{Edit, Marks};
use crate::file::tree::path_of;
use crate::ordering::busy::ATTRIBUTES;
use crate::ordering::gate::Gate;
use crate::ordering::order::{Trail, file_id, shape};
use crate::ordering::turns::{BACKLOG, Flow};

/// About what a changed name adds to a cut.
const NAME: usize = 512;
/// After a larger edit, such as a punched hole, the whole file is compared.
const LARGEST_EDIT: i64 = 16 * BACKLOG as i64;

#[derive(Clone)]
pub struct Recorder {
    pub(crate) gate: Arc<Gate>,
    pub(crate) files: Patterns,
    pub(crate) except: Patterns,
}

/// No cut is made while this exists. Its holder must neither take another turn nor wait for the kernel, which may need one.
pub struct Turn<'a> {
    gate: &'a Gate,
    bytes: usize,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let is_due = self.gate.order.update(|turns| {
            turns.end(self.bytes);
            turns.is_due()
        });
        if is_due {
            self.gate.wake();
        }
    }
}

/// The program's descriptor may not allow reading, and most writes need none that does.
impl<F: FnOnce() -> io::Result<File>> Blocks for LazyCell<io::Result<File>, F> {
    fn block(&self, number: i64) -> io::Result<Vec<u8>> {
        self.as_ref().map_err(io::Error::kind)?.block(number)
    }

    fn skip_hole(&self, number: i64) -> i64 {
        self.as_ref().map_or(number, |file| file.skip_hole(number))
    }
}

impl Recorder {
    /// Returns whether this host is active and orders its files.
    pub fn is_on(&self) -> bool {
        self.gate.order.is_on()
    }

    pub fn excludes(&self, path: &Path) -> bool {
        self.except.matches(path)
    }

    pub fn selects(&self, path: &Path) -> bool {
        self.files.matches(path) && !self.excludes(path)
    }

    /// Returns how many cuts have begun. A later one has all changes whose turns have ended by now.
    pub fn cuts(&self) -> u64 {
        lock(&self.gate.order.edited).cuts
    }

    /// Has this host set the file aside after a failover, if the cluster lacks its present content.
    pub fn keep(&self, found: &Metadata) -> io::Result<()> {
        lock(&self.gate.order.busy).keep(found.ino())
    }

    /// Stores a file that begins like a database. Cuts leave such a file out while it is open, which a sync does not allow.
    pub fn store_before_import(&self, file: &File, found: &Metadata) -> io::Result<()> {
        let beginning = || untouched::open(&path_of(file), 0)?.block(0);
        if !(found.is_file() && beginning().is_ok_and(|bytes| bytes.starts_with(SQLITE_HEADER))) {
            return Ok(());
        }
        lock(&self.gate.order.edited).synced.insert(file_id(found));
        self.gate.queue().map_err(|_| io::Error::from_raw_os_error(libc::EIO))
    }

    /// Waits until the folder may be changed. A change that `adds` to the cluster also waits while too much is not stored yet.
    pub fn turn(&self, adds: bool) -> io::Result<Turn<'_>> {
        if adds && self.is_on() {
            lock(&self.gate.order.busy).sync()?;
        }
        match self.gate.while_led(|timeout| self.gate.order.begin(adds, timeout)) {
            Some(true) => Ok(Turn {
                gate: &self.gate,
                bytes: if adds { NAME } else { 0 },
            }),
            _ => Err(io::Error::from_raw_os_error(libc::EIO)),
        }
    }

    /// Takes a turn for `call`, which edits `file`. `path` is one of the file's names, if one is known.
    pub fn edit<T>(
        &self,
        file: &File,
        path: Option<&Path>,
        edit: Edit,
        call: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let (order, found) = (&self.gate.order, file.metadata()?);
        let is_local = found.nlink() <= u64::from(path.is_some_and(|path| self.excludes(path)));
        let mut turn = self.turn(!is_local)?;
        let (flow, only_attributes) = (order.flow(), matches!(edit, Edit::Attributes));
        if flow != Flow::Off && !is_local {
            let mut busy = lock(&order.busy);
            // The note of a directory would stand for all that is below it.
            match found.is_dir() {
                true => busy.note(ATTRIBUTES, true)?,
                false => busy.note_change(found.ino(), only_attributes)?,
            }
            busy.sync()?;
        }
        let call = || {
            let result = call();
            if flow != Flow::Off && !is_local {
                let mut busy = lock(&order.busy);
                // Under the lock, so that the last of two concurrent edits counts.
                if let Ok(found) = file.metadata() {
                    busy.note_result(&found, only_attributes);
                }
            }
            result
        };
        if flow == Flow::Off || !found.is_file() {
            return call();
        }
        let (id, mut edited) = (file_id(&found), lock(&order.edited));
        let before @ (size, _) = shape(&file.metadata()?);
        let written = edit.written(size);
        let trail = match edited.trails.insert(id, None) {
            _ if is_local || flow == Flow::Refused || written.end - written.start > LARGEST_EDIT => None,
            // An empty file has no past, and may have the inode of a deleted one.
            Some(trail) if size > 0 => trail.filter(|trail| trail.to == before),
            _ => Some(Trail {
                from: before,
                to: before,
                marks: Marks::new(size),
            }),
        };
        let Some(mut trail) = trail else {
            drop(edited);
            return call();
        };
        let (weight, reader) = (
            trail.marks.weight(),
            LazyCell::new(|| untouched::open(&path_of(file), 0)),
        );
        let noted = trail.marks.note(&reader, size, edit);
        turn.bytes = trail.marks.weight().saturating_sub(weight);
        let result = call()?;
        trail.to = shape(&file.metadata()?);
        edited.trails.insert(id, noted.ok().map(|()| trail));
        Ok(result)
    }

    /// Must precede the removal or the rename of these files, within its turn. A missing file comes back after a boot, so the
    /// note of a removal is only synced before a change that may fill the name.
    pub fn vacate(&self, files: &[&Metadata], is_rename: bool) -> io::Result<()> {
        if !self.is_on() {
            return Ok(());
        }
        let mut busy = lock(&self.gate.order.busy);
        files
            .iter()
            .try_for_each(|found| busy.note_change(found.ino(), false))?;
        if is_rename { busy.sync() } else { Ok(()) }
    }
}
