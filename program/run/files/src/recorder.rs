//! The mount's side of ordered files: each change of the folder takes a turn, and each write marks its blocks.

use std::cell::LazyCell;
use std::fs::{File, FileTimes, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use dqlitepy_folder::untouched;
use dqlitepy_folder::{Patterns, lock};

use crate::checkpoint::RECENT;
use crate::gate::Gate;
use crate::hash::Blocks;
use crate::order::{Trail, file_id, shape};
use crate::patch::{Edit, Marks};
use crate::tree::path_of;
use crate::turns::{BACKLOG, Flow};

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

    /// Waits until the folder may be changed. A change that `adds` to the cluster also waits while too much is not stored yet.
    pub fn turn(&self, adds: bool) -> io::Result<Turn<'_>> {
        match self.gate.waits.during(|| self.gate.order.begin(adds)) {
            true => Ok(Turn {
                gate: &self.gate,
                bytes: if adds { NAME } else { 0 },
            }),
            false => Err(io::Error::from_raw_os_error(libc::EIO)),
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
        if self.is_on() && !is_local && !matches!(edit, Edit::Attributes) {
            self.flush_ctime(file, &found, edit)?;
        }
        let mut turn = self.turn(!is_local)?;
        let flow = order.flow();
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

    /// Gives a resting file a new ctime on the disk. Otherwise a power failure could keep new bytes under one that is trusted.
    fn flush_ctime(&self, file: &File, found: &Metadata, edit: Edit) -> io::Result<()> {
        let (id, edited) = (file_id(found), &self.gate.order.edited);
        let is_recent = lock(edited)
            .written
            .get(&id)
            .is_some_and(|time| time.elapsed() < RECENT);
        if !(is_recent || found.len() == 0 || matches!(edit, Edit::Resize(0))) {
            // chmod could undo another thread's change. chown needs no rights, but clears set-id bits.
            let has_set_id = found.mode() & (libc::S_ISUID | libc::S_ISGID) != 0;
            let same_times = FileTimes::new().set_accessed(found.accessed()?);
            if !has_set_id || file.set_times(same_times).is_err() {
                // Some file systems have no owners.
                let _ = fchown(file, None, None);
            }
            file.sync_all()?;
        }
        lock(edited).written.insert(id, Instant::now());
        Ok(())
    }
}
