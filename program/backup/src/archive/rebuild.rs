//! Reads a history's files back: into a SQLite file, or only to check them.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::thread;

use dqlitepy_base::failure::{Failure, Result};

use crate::format::codec::{Decoded, Identities, StoredFile};
use crate::format::names::{HistoryId, Kind, PAGE, PageHashes, Step};
use crate::progress::Progress;
use crate::store::{PARALLEL, Store, in_parallel};

/// Files up to this size are fetched in parallel before they are needed, in batches of `AHEAD` files.
const SMALL: u64 = 256 << 10;
const AHEAD: usize = 8 * PARALLEL;
/// How many pages of a full copy are written to the output at a time.
const RUN: u32 = 64;

/// The files that lead to one state: a history's full copy, and its changes up to that state.
pub struct Chain<'a> {
    pub store: &'a dyn Store,
    pub database: &'a str,
    pub history: HistoryId,
    pub steps: &'a [Step],
}

/// Receives the content of a chain, step by step.
pub trait Output: Send {
    /// Takes consecutive pages, which are not checked yet.
    fn write(&mut self, first_page: u32, run: &[u8]) -> Result<()>;

    /// Is called when all pages of a step were written and the database's checksum is right.
    fn finish_step(&mut self, step: &Step) -> Result<()>;
}

impl Output for Option<&File> {
    fn write(&mut self, first_page: u32, run: &[u8]) -> Result<()> {
        let offset = u64::from(first_page - 1) * PAGE as u64;
        self.map_or(Ok(()), |file| file.write_all_at(run, offset))
            .map_err(output_failed)
    }

    fn finish_step(&mut self, step: &Step) -> Result<()> {
        self.map_or(Ok(()), |file| file.set_len(step.database_bytes()))
            .map_err(output_failed)
    }
}

impl Chain<'_> {
    pub fn is_encrypted(&self) -> bool {
        self.steps.iter().any(|step| step.is_encrypted)
    }

    /// Whether the history is encrypted to other keys. All its files have the same recipients, so only the smallest is read.
    pub(crate) fn needs_other_key(&self, identities: &Identities) -> bool {
        let smallest = self.steps.iter().min_by_key(|step| step.file_bytes);
        smallest
            .is_some_and(|step| step.is_encrypted && self.open(step).is_ok_and(|file| identities.lacks_key_of(file)))
    }

    /// Applies the steps to `output`, an empty file.
    pub fn rebuild(&self, identities: &Identities, mut output: Option<&File>, progress: Progress<'_>) -> Result<()> {
        self.replay(identities, &mut output, progress)
    }

    /// Passes the steps to `output`, and compares the database's checksum after each of them.
    pub fn replay(&self, identities: &Identities, output: &mut dyn Output, progress: Progress<'_>) -> Result<()> {
        let mut database = Database {
            hashes: PageHashes::new(self.history),
            output,
        };
        self.for_each_file(progress, |file| {
            let (step, path) = (file.step, file.path);
            file.decode(identities, |content| match step.kind {
                Kind::Full => database.read_full_copy(content, step.pages),
                Kind::Changes | Kind::Deleted => database.read_changes(content, step.pages),
            })?;
            database.hashes.resize(step.pages);
            if database.hashes.checksum() != step.checksum {
                return Err(Failure::new(format!(
                    "{path} does not fit the files before it: the database's checksum differs"
                )));
            }
            database.output.finish_step(step)
        })
    }

    /// Reads all files and checks them. Without a key, only the sizes and hashes of encrypted files can be checked.
    pub fn verify(&self, identities: &Identities, progress: Progress<'_>) -> Result<()> {
        if self.is_encrypted() && identities.is_empty() {
            return self.for_each_file(progress, |file| file.check());
        }
        self.rebuild(identities, None, progress)
    }

    fn path(&self, step: &Step) -> String {
        format!("{}/{}", self.history.folder(self.database), step.name())
    }

    fn place(&self, step: &Step) -> String {
        format!("{}/{}", self.store.name().trim_end_matches('/'), self.path(step))
    }

    fn open(&self, step: &Step) -> Result<Box<dyn Read>> {
        let file = self.store.read(&self.path(step))?;
        file.ok_or_else(|| Failure::new(format!("{} is missing", self.place(step))))
    }

    fn fetch_if_small(&self, step: &Step) -> Result<Option<Vec<u8>>> {
        if step.file_bytes > SMALL {
            return Ok(None);
        }
        let mut content = Vec::new();
        // After an error the file is read again as a stream, which reports it.
        let read = self.open(step)?.take(SMALL + 1).read_to_end(&mut content);
        Ok(read.ok().map(|_| content))
    }

    fn for_each_file(&self, progress: Progress<'_>, mut visit: impl FnMut(StoredFile<'_>) -> Result<()>) -> Result<()> {
        let mut counter = Counter {
            progress,
            done: 0,
            total: self.steps.iter().map(|step| step.file_bytes).sum(),
            is_cancelled: false,
        };
        for steps in self.steps.chunks(AHEAD) {
            for (step, fetched) in steps.iter().zip(in_parallel(steps, |step| self.fetch_if_small(step))?) {
                let content = match fetched {
                    Some(content) => Box::new(io::Cursor::new(content)),
                    None => self.open(step)?,
                };
                let visited = visit(StoredFile {
                    content: Box::new(Counted(content, &mut counter)),
                    path: &self.place(step),
                    history: self.history,
                    step,
                });
                if counter.is_cancelled {
                    return Err(Failure::interrupted());
                }
                visited?;
            }
        }
        Ok(())
    }
}

/// Counts the bytes that have been read of all files, for the progress callback.
struct Counter<'a> {
    progress: Progress<'a>,
    done: u64,
    total: u64,
    is_cancelled: bool,
}

/// Reports the progress of reading a file.
struct Counted<'a, 'b>(Box<dyn Read>, &'a mut Counter<'b>);

impl Read for Counted<'_, '_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let Self(content, counter) = self;
        let count = content.read(bytes)?;
        counter.done += count as u64;
        counter.is_cancelled |= !(counter.progress)(counter.done, counter.total);
        if counter.is_cancelled {
            return Err(io::Error::other("cancelled"));
        }
        Ok(count)
    }
}

/// The database that is being rebuilt: the hashes of its pages, and their destination.
struct Database<'a> {
    hashes: PageHashes,
    output: &'a mut dyn Output,
}

fn output_failed(error: io::Error) -> Failure {
    Failure::new(format!("cannot write the restored database: {error}"))
}

impl Database<'_> {
    fn read_full_copy(&mut self, content: &mut dyn Read, pages: u32) -> Decoded {
        // Hashing and writing take about as long as decoding, so another thread does that.
        let (send, runs) = mpsc::sync_channel::<(u32, Vec<u8>)>(2);
        thread::scope(|scope| -> Decoded {
            let write = move || runs.into_iter().try_for_each(|(first, run)| self.write(first, &run));
            let writer = thread::Builder::new()
                .spawn_scoped(scope, write)
                .map_err(output_failed)?;
            for before in (0..pages).step_by(RUN as usize) {
                let mut run = vec![0; RUN.min(pages - before) as usize * PAGE];
                content.read_exact(&mut run)?;
                if send.send((before + 1, run)).is_err() {
                    break;
                }
            }
            drop(send);
            Ok(writer.join().unwrap_or_else(|panic| resume_unwind(panic))?)
        })?;
        match content.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(io::Error::other("it has more pages than its name states").into()),
        }
    }

    fn read_changes(&mut self, content: &mut dyn Read, pages: u32) -> Decoded {
        let (mut number, mut page) = ([0; 4], [0; PAGE]);
        while content.read(&mut number[..1])? > 0 {
            content.read_exact(&mut number[1..])?;
            content.read_exact(&mut page)?;
            let number = u32::from_be_bytes(number);
            if !(1..=pages).contains(&number) {
                return Err(io::Error::other(format!("page {number} is outside the database")).into());
            }
            self.write(number, &page)?;
        }
        Ok(())
    }

    fn write(&mut self, first: u32, run: &[u8]) -> Result<()> {
        for (page, number) in run.chunks_exact(PAGE).zip(first..=u32::MAX) {
            self.hashes.set(number, self.hashes.hash(number, page));
        }
        self.output.write(first, run)
    }
}
