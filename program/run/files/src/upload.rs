//! Sends the content of one file, chunk by chunk. What an earlier content already has is only compared.

use std::fs::Metadata;
use std::io::{Read, Seek};
use std::time::{Duration, Instant};

use ring::digest::{Context, SHA256};

use crate::entry::{Content, Known, digest};
use crate::replica::Attempt;
use crate::tree::Source;
use crate::writer::{CHUNK, Writer};

pub(crate) struct Upload {
    source: Box<dyn Source>,
    file: Known,
    /// Later bytes cause another event.
    size: i64,
    /// A stored content with which the file may begin, until that is decided.
    base: Option<Content>,
    /// The id of the content, or 0 before the first chunk.
    pub(crate) id: i64,
    done: i64,
    hash: Context,
    pub(crate) time_comparing: Duration,
}

impl Upload {
    pub(crate) fn new(source: Box<dyn Source>, found: &Metadata, base: Option<Content>) -> Self {
        // A link may have been replaced by a longer one since `found`.
        let size = if found.is_symlink() {
            CHUNK as i64
        } else {
            found.len() as i64
        };
        Self {
            source,
            file: Known::before_reading(found),
            size,
            base: base.filter(|base| (1..=size).contains(&base.size)),
            id: 0,
            done: 0,
            hash: Context::new(&SHA256),
            time_comparing: Duration::ZERO,
        }
    }

    /// Compares or sends about one chunk. Returns false when the upload is complete.
    pub(crate) fn step(&mut self, writer: &mut Writer) -> Attempt<bool> {
        if let Some(base) = self.base {
            let began = Instant::now();
            let has_more = !self.read(base.size)?.is_empty() && self.done < base.size;
            self.time_comparing += began.elapsed();
            if has_more {
                return Ok(true);
            }
            self.base = None;
            // The next chunk follows in this step, before another upload can continue the same content.
            if digest(&self.hash) == base.hash && (self.size == base.size || writer.ends_at(base.id, base.size)?) {
                self.id = base.id;
            } else {
                self.source.rewind()?;
                (self.done, self.hash) = (0, Context::new(&SHA256));
            }
        }
        let (start, data) = (self.done, self.read(self.size)?);
        if data.is_empty() {
            return Ok(false);
        }
        if start == 0 {
            self.id = writer.new_content();
        }
        writer.add_chunk(self.id, start, data)?;
        Ok(self.done < self.size)
    }

    fn read(&mut self, end: i64) -> Attempt<Vec<u8>> {
        let length = CHUNK.min((end - self.done) as usize);
        let mut data = Vec::with_capacity(length);
        (&mut self.source).take(length as u64).read_to_end(&mut data)?;
        self.hash.update(&data);
        self.done += data.len() as i64;
        Ok(data)
    }

    /// Describes the file as far as it has been sent.
    pub(crate) fn result(&self) -> Known {
        let mut known = self.file;
        known.entry.content = self.base.unwrap_or_else(|| Content {
            id: self.id,
            size: self.done,
            hash: digest(&self.hash),
        });
        known
    }
}
