//! Opens, loads and frees a node's log store, and stores its votes. These calls block.

use std::ffi::{CStr, OsStr, c_char, c_int};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{mem, thread};

use parking_lot::Mutex;

use super::directory::Directory;
use super::running::RunningLog;
use super::{Entry, Log, Outcome, Piece, Reason, reported};
use crate::engine::boundary::{or_default, or_fail_node};
use crate::engine::doubt_files::{self, UNREADABLE};
use crate::engine::write_text;
use crate::fork;
use crate::raft_log::{Access, Disk, Files, LogStore, Queue, Start, Trailing, entries};
use crate::{log, memory};

/// The state that a start has found in the data directory.
#[repr(C)]
struct Found {
    term: u64,
    voted_for: u64,
    first_index: u64,
    entries: usize,
    /// The name of the snapshot's file, or empty if there is none.
    snapshot: [c_char; 256],
    snapshot_term: u64,
    snapshot_index: u64,
    configuration_index: u64,
    configuration: Piece,
}

impl Log {
    fn take_over(&self) -> io::Result<Start> {
        let start = self.loaded.lock().take().ok_or(ErrorKind::InvalidInput)?.start;
        if let Some((segment, at)) = start.unclear_write() {
            let reason = format!("{segment} was unreadable from byte {at} on");
            doubt_files::mark(&self.path, &reason, false).map_err(|error| io::Error::other(error.to_string()))?;
            let kept = match self.keep_end(segment, at) {
                Ok(name) => format!("Its bytes are kept in {name}"),
                Err(error) => format!("Its bytes could not be kept: {error}"),
            };
            log::warn(format_args!(
                "{}: {reason}. The start drops this last write, which a crash has probably interrupted. {kept}",
                self.path.display()
            ));
        }
        self.store.take_over(&start).map(|()| start)
    }

    /// Copies the unreadable end of a segment, from offset `at` on, to a separate file. Returns that file's name.
    fn keep_end(&self, segment: &str, at: usize) -> io::Result<String> {
        let bytes = self.directory.read(segment)?;
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let name = format!("{UNREADABLE}{}-{segment}", now.as_millis());
        let file = self.directory.open(&name, Access::Create)?;
        file.write_at(&[bytes.get(at..end).unwrap_or_default()], 0)?;
        file.sync()?;
        self.directory.sync().map(|()| name)
    }
}

/// Opens the directory and removes incomplete files.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_files_open(
    dir: *const c_char,
    segment_size: usize,
    into: &mut Option<Box<Log>>,
    reason: &mut Reason,
) -> Outcome {
    reported(reason, || {
        // SAFETY: the glue passes a string.
        let path = PathBuf::from(OsStr::from_bytes(unsafe { CStr::from_ptr(dir) }.to_bytes()));
        let directory = Arc::new(Directory::new(&path, segment_size)?);
        let store = Arc::new(LogStore::new(directory.clone()));
        store.remove_drafts()?;
        *into = Some(Box::new(Log {
            running: RunningLog::register(&path, directory.clone(), Arc::clone(&store)),
            path,
            directory,
            store,
            loaded: Mutex::new(None),
            queue: Mutex::new(None),
            jobs: Default::default(),
            recorder: Mutex::new(None),
        }));
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_files_found(log: &Log, configuration: &Piece, reason: &mut Reason) -> Outcome {
    reported(reason, || {
        log.directory.note_lock(&log.path)?;
        log.store.found(configuration.bytes())
    })
}

/// Reads the directory. Before the snapshot it reads `entries` entries, or with 0 as many bytes as `bytes` returns for the
/// snapshot's size. `found` is zeroed by the caller, and valid until the start or the recovery.
#[unsafe(no_mangle)]
extern "C" fn glue_files_load(
    log: &Log,
    entries: u64,
    bytes: extern "C" fn(u64) -> u64,
    found: &mut Found,
    reason: &mut Reason,
) -> Outcome {
    reported(reason, || {
        log.directory.note_lock(&log.path)?;
        let trailing = |size| {
            if entries > 0 {
                Trailing::Entries(entries)
            } else {
                Trailing::Bytes(bytes(size))
            }
        };
        let mut loaded = log.loaded.lock();
        let start = &loaded.insert(log.store.load(trailing, fork::random())?).start;
        (found.term, found.voted_for) = (start.vote.term, start.vote.voted_for);
        (found.first_index, found.entries) = (start.first_index, (start.next_index - start.first_index) as usize);
        if let Some(snapshot) = &start.snapshot {
            write_text(&snapshot.name, &mut found.snapshot);
            (found.snapshot_term, found.snapshot_index) = (snapshot.term, snapshot.index);
            (found.configuration, found.configuration_index) =
                (Piece::of(&snapshot.configuration), snapshot.configuration_index);
        }
        Ok(())
    })
}

/// Hands the loaded entries over. Raft frees each segment with `free`, which fits the library's allocator (src/ffi/alloc.rs).
#[unsafe(no_mangle)]
extern "C" fn glue_files_take_entries(log: &Log, into: *mut Entry) {
    or_fail_node(|| {
        let mut count = 0;
        for segment in log
            .loaded
            .lock()
            .iter_mut()
            .flat_map(|loaded| mem::take(&mut loaded.segments))
        {
            let segment = &*segment.leak();
            for it in entries::of_segment(segment) {
                let entry = Entry {
                    term: it.term,
                    kind: it.kind.into(),
                    is_local: false,
                    data: Piece::of(it.data),
                    batch: segment.as_ptr(),
                };
                // SAFETY: the glue has room for `Found::entries`, which has counted these.
                unsafe { into.add(count).write(entry) };
                count += 1;
            }
        }
    });
}

/// Appends a member list to the loaded log.
#[unsafe(no_mangle)]
extern "C" fn glue_files_recover(log: &Log, configuration: &Piece, reason: &mut Reason) -> Outcome {
    reported(reason, || log.store.recover(&log.take_over()?, configuration.bytes()))
}

/// Makes the first changes to the loaded directory, and accepts requests from now on. `wish` is 1 for a packed log, -1 for a plain
/// one, and 0 to let the directory decide. `packs` gets the result. `make_room` returns true if it has freed disk space.
#[unsafe(no_mangle)]
extern "C" fn glue_files_start(
    log: &Log,
    block_size: usize,
    has_direct_io: bool,
    wish: c_int,
    make_room: extern "C" fn() -> bool,
    packs: &mut bool,
    reason: &mut Reason,
) -> Outcome {
    const STACK: usize = 256 << 10;
    const MOST_RETRIES: usize = 16;
    reported(reason, || {
        log.directory.has_direct_io.store(has_direct_io, SeqCst);
        let start = log.take_over()?;
        let mut retries = 0..MOST_RETRIES;
        *packs = loop {
            match log.store.choose_format(&start, (wish != 0).then_some(wish > 0)) {
                Err(error) if error.kind() == ErrorKind::StorageFull && retries.next().is_some() && make_room() => {}
                chosen => break chosen?,
            }
        };
        // A new log has at most the entry that names its founder, and no format to change.
        if *packs != start.is_marked && start.next_index > 2 {
            let format = if *packs { "packed" } else { "unpacked" };
            log::info(format_args!("the log is {format} from now on (setting: packed_log)"));
        }
        // Without the sizes a running node only notices less damage.
        let _ = log.store.note_sizes();
        *log.queue.lock() = Some(Queue::new(
            start.next_index,
            block_size,
            log.directory.segment_size(),
            *packs,
        ));
        // The thread inherits the blocked signals of the event loop. Without it a node only notices less damage.
        let (builder, store) = (
            thread::Builder::new().name("dqlite-manifest".to_owned()),
            Arc::clone(&log.store),
        );
        if memory::check(4 * STACK, "a thread").is_ok() {
            *log.recorder.lock() = builder.stack_size(STACK).spawn(move || store.recorder.run()).ok();
        }
        Ok(())
    })
}

/// Says that a checkpoint closes the open segment after so many bytes of pages. With little memory, that is before it is full.
#[unsafe(no_mangle)]
extern "C" fn glue_files_expect_checkpoints(log: &Log, bytes: usize) {
    or_default(|| log.directory.most_zeros.store(bytes.saturating_add(bytes / 8), SeqCst));
}

#[unsafe(no_mangle)]
extern "C" fn glue_files_set_term(log: &Log, term: u64, reason: &mut Reason) -> Outcome {
    reported(reason, || log.store.set_term(term))
}

#[unsafe(no_mangle)]
extern "C" fn glue_files_set_vote(log: &Log, candidate: u64, reason: &mut Reason) -> Outcome {
    reported(reason, || log.store.set_vote(candidate))
}

/// Waits until the manifest has the last facts, and ends its thread.
#[unsafe(no_mangle)]
extern "C" fn glue_files_flush(log: &Log) {
    or_default(|| {
        log.store.recorder.close(true);
        drop(log.recorder.lock().take().map(thread::JoinHandle::join));
    });
}

/// For a failed node: refuses further changes. Waits for nothing, and frees nothing. NULL is allowed.
#[unsafe(no_mangle)]
extern "C" fn glue_files_abandon(log: Option<&Log>) {
    let Some(log) = log else { return };
    or_default(|| {
        log.directory.is_abandoned.store(true, SeqCst);
        log.store.cancel_snapshot();
        log.store.recorder.close(false);
    });
}

/// NULL is allowed.
#[unsafe(no_mangle)]
extern "C" fn glue_files_free(log: Option<Box<Log>>) {
    let Some(log) = log else { return };
    or_default(|| {
        glue_files_flush(&log);
        // A check of the files may still be running.
        log.directory.is_abandoned.store(true, SeqCst);
        drop(log);
    });
}
