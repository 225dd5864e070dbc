//! Moves snapshots between the page store and dqlite's C code. The C code writes the snapshot files and sends snapshots to other
//! members.

use std::io::{self, Read};
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::{fs, slice};

use dqlitepy_core::store::{CHECKPOINT_FORMAT, Export, Fault, Offer, Result, draw};

use super::Storage;
use super::files::{self, PageFile, SnapshotFile};
use super::outcome::{Outcome, Reason, reported};
use super::requests::Text;
use super::reserve::RESERVE;
use crate::boundary::{or_default, or_fail_node};
use crate::pages::{OFFER_FORMAT, PAGE_SIZE, offer_in};
use crate::raft_log::names::LEAST_ID;
use crate::raft_log::trailer::{self, Summed, Trailer};

/// Pages that are adjacent in memory are merged into one `Piece` until it reaches this size in bytes.
const LARGEST_PIECE: usize = 1 << 20;

const DAMAGED: Fault = Fault::Malformed("the snapshot");

/// The address and length of a part of a snapshot, with the layout of C's `struct raft_buffer`.
#[repr(C)]
struct Piece {
    start: usize,
    size: usize,
}

/// A serialized snapshot, to be written to disk or sent to another member.
#[derive(Default)]
struct Image {
    /// Owns the bytes that `pieces` point to.
    export: Export,
    pieces: Vec<Piece>,
    /// A version of the databases, and the store that holds its pages. The store keeps this version so that another member can
    /// fetch it page by page. Dropping this `Image` releases the version.
    offer: Option<(Arc<Offer>, Arc<dqlitepy_core::store::Store>)>,
}

impl Image {
    fn fill(&mut self, export: Export) -> Result<()> {
        self.export = export;
        for bytes in self.export.pieces() {
            let (start, size) = (bytes.as_ptr().expose_provenance(), bytes.len());
            self.pieces.try_reserve(1)?;
            match self.pieces.last_mut() {
                Some(last) if last.start + last.size == start && last.size < LARGEST_PIECE => last.size += size,
                _ => self.pieces.push(Piece { start, size }),
            }
        }
        Ok(())
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if let Some((offer, store)) = &self.offer {
            store.withdraw(offer.id);
        }
    }
}

/// A reader over a received snapshot that frees the buffer as it goes, so that the data is not in memory twice.
struct Consumed<'a> {
    bytes: &'a mut [u8],
    read: usize,
}

impl Read for Consumed<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        const STEP: usize = 2 << 20;
        let size = (&self.bytes[self.read..]).read(into)?;
        let start = self.bytes.as_ptr().addr();
        let (before, after) = ((start + self.read) / STEP, (start + self.read + size) / STEP);
        self.read += size;
        if after > before && before * STEP >= start {
            // SAFETY: the range lies in the buffer, whose content nobody reads again.
            unsafe {
                let range = self.bytes.as_mut_ptr().add(before * STEP - start);
                libc::madvise(range.cast(), STEP, libc::MADV_DONTNEED);
            }
        }
        Ok(size)
    }
}

impl Storage {
    fn load(&self, snapshot: &SnapshotFile) -> Result<()> {
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::OutOfMemory => Fault::NoMemory,
            _ => Fault::Write(error.to_string()),
        };
        let admit = |bytes| {
            let admitted = self.budget.admit_stored_snapshot(bytes);
            // A size that cannot even be allocated is a damaged one, or meets a limit that loading notices by itself.
            let is_possible = || crate::memory::check(bytes as usize, "").is_ok();
            admitted.or_else(|refusal| {
                if is_possible() {
                    Err(Fault::Refused(refusal.to_string()))
                } else {
                    Ok(())
                }
            })
        };
        let (content, size) = files::open_snapshot(&snapshot.path).map_err(unreadable)?;
        admit(size)?;
        let mut content = Summed::buffered(content);
        let pages = || PageFile::for_reading(&self.dir).map_err(|_| Fault::DamagedNode);
        self.store.load(&mut content, snapshot.index, &pages, &admit)?;
        io::copy(&mut content, &mut io::sink()).map_err(|_| DAMAGED)?;
        let meta = snapshot.path.with_extension("meta");
        // The engine has read that file already, and only a regular file can be read twice.
        if fs::metadata(&meta).is_ok_and(|found| found.is_file()) {
            match trailer::read(&fs::read(meta).map_err(unreadable)?, snapshot.term, snapshot.index) {
                Trailer::Absent => {}
                Trailer::Whole(expected) if expected == content.get_ref().content() => {}
                _ => return Err(DAMAGED),
            }
        }
        *self.prepared.lock() = (snapshot.index, snapshot.term);
        Ok(())
    }

    /// Prepares to restore the snapshot `bytes` from the leader, and returns the content for the local snapshot file. `bytes` holds
    /// either all pages, or only the id of a version of the databases (an `Offer`). In the second case, this node has already
    /// fetched that version's pages.
    fn install(&self, bytes: &mut [u8], (index, term): (u64, u64), id: u64) -> Result<Export> {
        let image = match offer_in(bytes) {
            Some(offer) => self.take_fetched(offer).ok_or(DAMAGED)?,
            None => self.store.receive(&mut Consumed { bytes, read: 0 }, index)?,
        };
        *self.prepared.lock() = (index, term);
        self.store.install(image, id)
    }

    /// Returns unused memory and disk space to the system. If the node keeps its databases in memory, also deletes a leftover
    /// `pages` file once no snapshot needs it.
    pub fn release_space(&self) {
        if self.is_closed() {
            return;
        }
        self.store.release_space();
        // Large entries come and go on several threads, and each thread's heap would keep their memory.
        if self.file.is_some() && self.budget.log_allowance().is_some() {
            dqlitepy_c_library::trim_heaps();
        }
        let needs_pages = |snapshot: &SnapshotFile| !snapshot.format().is_ok_and(|format| format != CHECKPOINT_FORMAT);
        let path = self.dir.join(files::PAGES);
        if self.file.is_none()
            && !self.is_closed()
            && path.exists()
            && files::snapshots_in(&self.dir).is_ok_and(|snapshots| !snapshots.iter().any(needs_pages))
        {
            // After a failure the next call tries again.
            let _ = fs::remove_file(self.dir.join(RESERVE));
            let _ = fs::remove_file(path);
        }
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Stops all access to the data directory, and wakes the background thread that repairs damaged pages.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.file.iter().for_each(|file| file.close());
        self.store.wake();
    }
}

/// Loads a snapshot file for glue_store_restore.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_store_load(storage: &Storage, dir: Text, name: Text, reason: Reason) -> Outcome {
    reported(reason, || {
        let dir = std::path::Path::new(std::os::unix::ffi::OsStrExt::from_bytes(dir.bytes()) as &std::ffi::OsStr);
        storage.load(&SnapshotFile::named(dir, &String::from_utf8_lossy(name.bytes())).ok_or(DAMAGED)?)
    })
}

/// Replaces all databases by the snapshot that was loaded or received last. False: there is none.
#[unsafe(no_mangle)]
extern "C" fn glue_store_restore(storage: &Storage) -> bool {
    or_fail_node(|| {
        let (index, term) = *storage.prepared.lock();
        let is_restored = storage.store.restore(index, term);
        storage.count_data();
        is_restored
    })
}

/// `is_idle` adds the reasons that can wait for a timer.
#[unsafe(no_mangle)]
extern "C" fn glue_store_wants_snapshot(storage: &Storage, is_idle: bool) -> bool {
    or_fail_node(|| storage.store.wants_snapshot(is_idle))
}

/// False: no snapshot can be taken now.
#[unsafe(no_mangle)]
extern "C" fn glue_store_begin_snapshot(storage: &Storage) -> bool {
    or_fail_node(|| storage.store.begin_snapshot())
}

#[unsafe(no_mangle)]
extern "C" fn glue_store_end_snapshot(storage: &Storage, has_failed: bool) {
    or_fail_node(|| {
        if has_failed {
            storage.store.note_refused_snapshot();
        }
        storage.store.end_snapshot();
    });
}

/// A request to write a snapshot file.
#[repr(C)]
struct Job {
    index: u64,
    term: u64,
    /// The leader's snapshot, which is unusable afterwards, or None for the node's own.
    received: Option<NonNull<u8>>,
    size: usize,
    /// The last number of the file's name. The call raises it above those of the other snapshots.
    id: u64,
    /// The result, which is also set after a failure.
    content: Option<Box<Image>>,
}

/// Stores the node's own state or a received snapshot, and puts the content of the snapshot's file into `job`. The call can wait
/// for the disk, so the glue makes it on a worker thread.
#[unsafe(no_mangle)]
extern "C" fn glue_store_write_snapshot(storage: &Storage, job: &mut Job, reason: Reason) -> Outcome {
    reported(reason, || {
        // The engine's clock starts again with the machine, and the newest snapshot must also sort last.
        let newest = files::snapshots_in(&storage.dir)
            .ok()
            .and_then(|all| all.iter().map(|it| it.id).max());
        job.id = job.id.max(LEAST_ID).max(newest.map_or(0, |id| id.saturating_add(1)));
        let export = match job.received {
            None => storage.store.write_snapshot(job.id)?,
            Some(start) => {
                // SAFETY: the glue passes so many bytes, and only frees them afterwards.
                let bytes = unsafe { slice::from_raw_parts_mut(start.as_ptr(), job.size) };
                storage.install(bytes, (job.index, job.term), job.id)?
            }
        };
        job.content.insert(Box::default()).fill(export)
    })
}

/// Holds the applied state for a member. NULL: it must not be sent now.
#[unsafe(no_mangle)]
extern "C" fn glue_store_offer(storage: &Storage) -> Option<Box<Image>> {
    or_default(|| {
        let mut image = Box::<Image>::default();
        image.offer = Some((storage.store.offer().ok()?, Arc::clone(&storage.store)));
        Some(image)
    })
}

/// Makes the bytes to send: the whole state, or only its id if it `is_fetched`. On a thread that may block.
#[unsafe(no_mangle)]
extern "C" fn glue_image_prepare(image: &mut Image, storage: &Storage, is_fetched: bool, reason: Reason) -> Outcome {
    reported(reason, || {
        let (offer, _) = image.offer.clone().ok_or(DAMAGED)?;
        if is_fetched {
            return image.fill(Export::of_bytes(
                [OFFER_FORMAT, offer.id].map(u64::to_le_bytes).concat(),
            ));
        }
        storage.store.withdraw(offer.id);
        if storage.store.is_in_files()
            && storage
                .budget
                .statement_allowance()
                .is_some_and(|room| offer.total > room)
        {
            return Err(Fault::Refused(
                "a member of go-dqlite needs all databases in one message, which does not fit into this node's memory \
                 limit. Upgrade that member"
                    .into(),
            ));
        }
        image.fill(storage.store.export_offer(&offer)?)
    })
}

/// Any thread may read the bytes until the image is freed.
#[unsafe(no_mangle)]
extern "C" fn glue_image_pieces(image: &mut Image, count: &mut usize) -> *mut Piece {
    or_default(|| {
        *count = image.pieces.len();
        if image.pieces.is_empty() {
            ptr::null_mut()
        } else {
            image.pieces.as_mut_ptr()
        }
    })
}

/// The progress, in bytes, of a member that is fetching a snapshot's pages.
#[derive(Default)]
#[repr(C)]
struct Fetching {
    sent: u64,
    total: u64,
    idle_ms: u64,
    is_done: bool,
}

#[unsafe(no_mangle)]
extern "C" fn glue_image_fetching(image: &Image) -> Fetching {
    or_default(|| {
        image
            .offer
            .as_ref()
            .map_or_else(Fetching::default, |(offer, _)| Fetching {
                sent: offer.sent.load(Relaxed),
                total: offer.total,
                idle_ms: offer.idle_time().as_millis() as u64,
                is_done: offer.is_done.load(Relaxed),
            })
    })
}

/// NULL is allowed.
#[unsafe(no_mangle)]
extern "C" fn glue_image_free(image: Option<Box<Image>>) {
    or_default(|| drop(image));
}

/// Returns true if the disk is nearly full, so that the log must stay short.
#[unsafe(no_mangle)]
extern "C" fn glue_store_is_tight(storage: &Storage) -> bool {
    or_default(|| storage.store.is_tight())
}

/// Frees room from the reserve for a log segment that did not fit. Returns false if it cannot. Any thread may call it.
#[unsafe(no_mangle)]
extern "C" fn glue_store_make_room(storage: &Storage, bytes: usize) -> bool {
    or_default(|| {
        let has_room = storage
            .file
            .as_ref()
            .is_some_and(|file| draw(&**file, bytes / PAGE_SIZE));
        storage.store.note_full_log(!has_room);
        has_room
    })
}
