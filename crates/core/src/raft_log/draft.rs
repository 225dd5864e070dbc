//! Creates files so that a crash leaves either the whole file or none.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

use super::disk::{Access, File};
use super::{LogStore, names, sync_file};

/// So many bytes go to the device at once. If gigabytes went at the end, commits would wait for up to a second.
const AT_ONCE: usize = 8 << 20;
const MOST_PARTS: usize = 256;

/// A file that is written from its beginning, under a temporary name.
pub struct Draft<'a> {
    file: Box<dyn File>,
    size: u64,
    pub(super) is_cancelled: Option<&'a AtomicBool>,
}

impl Draft<'_> {
    pub fn write<'b>(&mut self, pieces: impl IntoIterator<Item = &'b [u8]>) -> io::Result<()> {
        let mut rest = pieces.into_iter().flat_map(|piece| piece.chunks(AT_ONCE)).peekable();
        while rest.peek().is_some() {
            let (mut parts, mut size) = (Vec::new(), 0);
            while let Some(part) = rest.next_if(|_| parts.len() < MOST_PARTS && size < AT_ONCE) {
                parts.push(part);
                size += part.len();
            }
            self.check()?;
            self.file.write_at(&parts, self.size)?;
            if (self.size % AT_ONCE as u64) as usize + size >= AT_ONCE {
                self.file.write_back()?;
            }
            self.size += size as u64;
        }
        Ok(())
    }

    fn check(&self) -> io::Result<()> {
        match self.is_cancelled.is_some_and(|it| it.load(Ordering::Relaxed)) {
            true => Err(io::Error::new(ErrorKind::Interrupted, "the node is stopping")),
            false => Ok(()),
        }
    }
}

impl LogStore {
    /// Creates or replaces a file durably. After an error the file is either unchanged or complete.
    pub(super) fn create<'a>(
        &'a self,
        name: &str,
        fill: impl FnOnce(&mut Draft<'a>) -> io::Result<()>,
    ) -> io::Result<()> {
        let temporary = format!("{}{name}", names::DRAFT);
        let write = || {
            let file = self.disk.open(&temporary, Access::Create)?;
            let mut draft = Draft {
                file,
                size: 0,
                is_cancelled: None,
            };
            fill(&mut draft)?;
            sync_file(&*draft.file, "sync_new_file")?;
            draft.check()?;
            self.name_file(&temporary, name, draft.size)
        };
        write().inspect_err(|_| drop(self.disk.remove(&temporary)))?;
        self.sync_names("sync_new_name")
    }
}
