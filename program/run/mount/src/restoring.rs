//! Keeps a replacement between the opens of a restore in pieces.
//!
//! The restore ends with its last piece. If pieces are left out, it ends when the restorer sets the file's time, uses the file in
//! another way, or exits. The database fills no gaps for a restorer that exits without closing the file.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dqlitepy_view::{Database, PAGE_SIZE};

use crate::processes::{is_exiting, process_of};
use crate::replacement::Replacement;
use crate::replica::Replica;
use crate::tree::Tree;

impl Tree {
    /// Announces that a program writes a file. Returns what it has to write instead, if the path has a database.
    pub(crate) fn replacement(&self, path: &str, truncates: bool, thread: u32) -> io::Result<Option<Arc<Replacement>>> {
        let paused = self.restores.lock().get(path).cloned();
        if let Some(own) = paused.filter(|it| !truncates && it.process == process_of(thread) && it.file().is_ok()) {
            return Ok(Some(own));
        }
        let _ = self.end_restore(path, thread);
        let begin = |overwrite| Replacement::new(overwrite, process_of(thread), truncates).map(Arc::new);
        self.context.folder.overwrite(path)?.map(begin).transpose()
    }

    /// Handles a `close`. Returns true if further pieces may follow.
    pub(crate) fn pause_restore(&self, node: u64, replacement: &Arc<Replacement>) -> bool {
        let path = self.covered_node(node).filter(|_| !replacement.gaps().is_empty());
        let mut restores = self.restores.lock();
        restores.retain(|_, it| !Arc::ptr_eq(it, replacement));
        path.is_some_and(|path| {
            Arc::ptr_eq(
                restores.entry(path).or_insert_with(|| Arc::clone(replacement)),
                replacement,
            )
        })
    }

    /// Ends the restore at a path, if this thread belongs to its process, or if that has exited.
    pub(crate) fn end_restore(&self, path: &str, thread: u32) -> io::Result<()> {
        let paused = self.restores.lock().get(path).cloned();
        let Some(ended) = paused.filter(|it| it.process == process_of(thread) || is_exiting(it.process)) else {
            return Ok(());
        };
        let _turn = self.ending_restore.lock();
        if let Err(error) = self.fill_gaps(path, &ended) {
            self.context
                .folder
                .warn(format!("completing the restore of {path}: {error}"));
            ended.spoil()?;
        }
        let finished = ended.finish();
        self.restores.lock().retain(|_, it| !Arc::ptr_eq(it, &ended));
        finished
    }

    /// Ends the restores of processes that have exited. The folder logs the errors.
    pub(crate) fn end_abandoned_restores(&self) {
        let paths: Vec<String> = self.restores.lock().keys().cloned().collect();
        for path in paths {
            let _ = self.end_restore(&path, std::process::id());
        }
    }

    fn fill_gaps(&self, path: &str, replacement: &Replacement) -> io::Result<()> {
        let gaps = replacement.gaps();
        if replacement.truncates || gaps.is_empty() {
            return Ok(());
        }
        let (cluster, explain) = (&self.context.cluster, |failure| self.context.explain(path, &failure));
        let database = cluster.shared(&replacement.overwrite.database).map_err(explain)?;
        let (mut replica, mut page) = (
            Replica::open(cluster, &database, None).map_err(explain)?,
            [0; PAGE_SIZE],
        );
        replica.begin(None).map_err(explain)?;
        for mut gap in gaps {
            while !gap.is_empty() {
                replica
                    .read((gap.start / PAGE_SIZE as u64 + 1) as u32, &mut page)
                    .map_err(explain)?;
                let rest = &page[gap.start as usize % PAGE_SIZE..];
                let part = &rest[..rest.len().min((gap.end - gap.start) as usize)];
                replacement.file()?.write_all_at(part, gap.start)?;
                gap.start += part.len() as u64;
            }
        }
        Ok(())
    }
}
