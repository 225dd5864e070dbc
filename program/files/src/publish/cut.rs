//! Gives a round the contents of the files that the mount has followed, without reading their unchanged blocks.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;

use dqlitepy_folder::lock;

use crate::file::entry::Content;
use crate::file::hash::as_sum;
use crate::file::tree::Place;
use crate::local::index::Index;
use crate::local::watcher::{Look, Paths, mark_all};
use crate::ordering::order::{FileId, Order, Trail, file_id, shape};
use crate::publish::writer::Writer;

#[derive(Default)]
pub(crate) struct Cut {
    trails: HashMap<FileId, Option<Trail>>,
    /// The files that this cut has read. Their other names get the same content.
    pub(crate) read: HashMap<FileId, Content>,
    /// The inodes with changes that are neither stored nor in a trail.
    stale: HashSet<u64>,
}

impl Cut {
    /// `changed` are the paths that may differ from the index when the host becomes active.
    pub(crate) fn new(index: &Index, changed: &Paths) -> Self {
        let stale = changed.keys().filter_map(|path| Some(index.get(path)?.inode)).collect();
        Self {
            stale,
            ..Self::default()
        }
    }

    /// Takes the edits since the last cut, and adds the stored names of their files to `changed`.
    pub(crate) fn begin(&mut self, order: &Order, index: &Index, changed: &mut Paths) {
        let mut edited = lock(&order.edited);
        edited.cuts += 1;
        self.trails = std::mem::take(&mut edited.trails);
        let names = self.trails.keys().flat_map(|(_, inode)| index.names_of(*inode));
        mark_all(changed, names, Look::Content);
    }

    pub(crate) fn end(&mut self, index: &Index, is_stored: bool) {
        self.stale.extend(self.trails.drain().map(|((_, inode), _)| inode));
        for ((_, inode), _) in std::mem::take(&mut self.read).into_iter().filter(|_| is_stored) {
            self.stale.remove(&inode);
        }
        self.stale.retain(|inode| index.names_of(*inode).next().is_some());
    }

    /// Returns a regular file's content, and gives the writer its changes. Returns None if the whole file has to be compared.
    pub(crate) fn content(
        &self,
        index: &Index,
        writer: &mut Writer,
        place: &Place,
        found: &Metadata,
    ) -> io::Result<Option<Content>> {
        let (id, now @ (size, _)) = (file_id(found), shape(found));
        let stored_as = |shape| {
            let mut entries = index
                .names_of(found.ino())
                .filter_map(|name| Some(index.get(name)?.entry));
            let entry = entries.find(|it| it.has_kind_of(found) && (it.content.size, it.modified) == shape)?;
            (!self.stale.contains(&found.ino())).then_some(entry.content)
        };
        let trail = match (self.read.get(&id), self.trails.get(&id)) {
            (Some(content), _) => return Ok(Some(*content)),
            _ if size == 0 => return Ok(Some(Content::default())),
            (_, None) => return Ok(stored_as(now)),
            (_, Some(Some(trail))) if trail.to == now => trail,
            _ => return Ok(None),
        };
        let base = match stored_as(trail.from) {
            _ if trail.marks.floor == 0 => Content {
                id: writer.new_content(),
                ..Content::default()
            },
            Some(base) if trail.marks.weight() == 0 && base.size == size => return Ok(Some(base)),
            Some(base) if as_sum(&base.hash).is_some() && index.is_sole_user(base, found.ino()) => base,
            _ => return Ok(None),
        };
        let patch = trail.marks.patch(&place.open(false)?, size, base)?;
        let content = patch.result;
        if content != base {
            writer.add_patch(patch);
        }
        Ok(Some(content))
    }
}
