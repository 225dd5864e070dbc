//! Runs the log store on its simulated disk, for log_files.c.

use std::ffi::{c_int, c_void};
use std::fmt::Display;

use dqlitepy_core::raft_log::entries::{self, LogEntry};
use dqlitepy_core::raft_log::simulated::{Image, Process, Random, SimulatedDisk, Snapshot};
use dqlitepy_core::raft_log::{Append, Disk, Files, LogStore, Trailing};

use crate::world::{below, violation};

/// Precedes each stored command. The simulator's commands are so short that none would be packed otherwise.
const PADDING: [u8; 64] = [0; 64];

fn padding(kind: u8) -> &'static [u8] {
    if kind == entries::COMMAND { &PADDING } else { &[] }
}

/// `struct raft_buffer`
#[repr(C)]
struct Bytes(*const u8, usize);

impl Bytes {
    fn of(bytes: &[u8]) -> Self {
        Self(bytes.as_ptr(), bytes.len())
    }

    fn get(&self) -> &[u8] {
        // SAFETY: the simulator passes a buffer of this size.
        unsafe { std::slice::from_raw_parts(self.0, self.1) }
    }
}

/// `struct raft_entry`: the term, the type, the data and the batch.
#[repr(C)]
struct Entry(u64, u16, Bytes, usize);

// SAFETY: log_files.c defines both so.
unsafe extern "C" {
    safe fn found_entry(term: u64, kind: u16, data: &Bytes);
    safe fn found_snapshot(term: u64, index: u64, members_index: u64, members: &Bytes, data: &Bytes);
}

struct Request(*mut c_void, Vec<(u64, u8, Vec<u8>)>);

impl Append for Request {
    fn entries(&self) -> impl Iterator<Item = LogEntry<'_>> {
        self.1.iter().map(|(term, kind, data)| LogEntry {
            term: *term,
            kind: *kind,
            data,
        })
    }
}

struct Log {
    disk: SimulatedDisk,
    process: Option<Process<Request>>,
}

impl Log {
    fn process(&mut self) -> &mut Process<Request> {
        expect(self.process.as_mut().ok_or("it is not running"))
    }
}

fn expect<T>(result: Result<T, impl Display>) -> T {
    result.unwrap_or_else(|error| violation(format!("the log store has failed: {error}")))
}

fn random() -> Random {
    Random::at(below(u64::MAX))
}

#[unsafe(no_mangle)]
extern "C" fn files_new(members: Option<&Bytes>) -> Box<Log> {
    let disk = SimulatedDisk::new(Image::default(), 2048 << below(3), random());
    if let Some(members) = members {
        expect(LogStore::new(std::sync::Arc::new(disk.clone())).found(members.get()));
    }
    Box::new(Log { disk, process: None })
}

#[unsafe(no_mangle)]
extern "C" fn files_start(log: &mut Log, term: &mut u64, vote: &mut u64, last: *mut u64, is_unclear: &mut bool) -> u64 {
    let wish = [None, Some(false), Some(true), Some(true)][below(4) as usize];
    let (process, loaded) = expect(Process::start(&log.disk, Trailing::Entries(below(50)), wish, random()));
    let start = &loaded.start;
    (*term, *vote, *is_unclear) = (start.vote.term, start.vote.voted_for, start.unclear_write().is_some());
    // SAFETY: the pointer is valid. `found_entry` counts on from there.
    unsafe { last.write(start.first_index - 1) };
    loaded
        .entries()
        .for_each(|it| found_entry(it.term, it.kind.into(), &Bytes::of(&it.data[padding(it.kind).len()..])));
    if let Some(it) = &start.snapshot {
        let data = expect(log.disk.read(&it.name));
        found_snapshot(
            it.term,
            it.index,
            it.configuration_index,
            &Bytes::of(&it.configuration),
            &Bytes::of(&data),
        );
    }
    log.process = Some(process);
    start.first_index
}

#[unsafe(no_mangle)]
extern "C" fn files_have_packed_entry(log: &Log) -> bool {
    let has_one = |bytes: Vec<u8>| entries::read(&bytes).0.any(|it| it.kind == entries::PACKED);
    expect(log.disk.list())
        .iter()
        .any(|name| log.disk.read(name).is_ok_and(has_one))
}

/// Ends the process after a few more changes of the disk.
#[unsafe(no_mangle)]
extern "C" fn files_crash(log: &mut Log, loses_power: bool) {
    log.disk.state.lock().changes_left = below(3) * below(8) + below(2);
    if let Some(mut process) = log.process.take() {
        for _ in 0..4 {
            let _ = process.advance();
        }
    }
    let mut state = log.disk.state.lock();
    state.changes_left = u64::MAX;
    if loses_power {
        state.image = state.image.after_power_loss(&mut random());
    }
}

#[unsafe(no_mangle)]
extern "C" fn files_set_term(log: &mut Log, term: u64) {
    expect(log.process().store.set_term(term));
}

#[unsafe(no_mangle)]
extern "C" fn files_set_vote(log: &mut Log, vote: u64) {
    expect(log.process().store.set_vote(vote));
}

/// Returns the index of the first entry, or 0 after a refusal.
#[unsafe(no_mangle)]
extern "C" fn files_append(log: &mut Log, request: *mut c_void, entries: *const Entry, count: usize) -> u64 {
    // SAFETY: raft passes so many entries.
    let entries = unsafe { std::slice::from_raw_parts(entries, count) };
    let copies = entries
        .iter()
        .map(|it| (it.0, it.1 as u8, [padding(it.1 as u8), it.2.get()].concat()))
        .collect();
    let queue = &mut log.process().queue;
    let first = queue.next_index();
    queue.append(Request(request, copies)).map_or(0, |()| first)
}

#[unsafe(no_mangle)]
extern "C" fn files_truncate(log: &mut Log, index: u64) {
    expect(log.process().queue.truncate(index));
}

#[unsafe(no_mangle)]
extern "C" fn files_put(
    log: &mut Log,
    term: u64,
    index: u64,
    trailing: u64,
    members_index: u64,
    members: &Bytes,
    data: &Bytes,
) {
    let (configuration, data, id) = (members.get().to_vec(), data.get().to_vec(), crate::world::true_time());
    log.process().put(Snapshot {
        term,
        index,
        id,
        trailing,
        configuration,
        configuration_index: members_index,
        data,
    });
}

#[unsafe(no_mangle)]
extern "C" fn files_begin_work(log: &mut Log) -> bool {
    expect(log.process().begin_work())
}

/// Returns the status of a snapshot that has ended, or -1.
#[unsafe(no_mangle)]
extern "C" fn files_advance(log: &mut Log, refusals: u64) -> c_int {
    let mut state = log.disk.state.lock();
    (state.refusals, state.refuses_only_appends) = (refusals, true);
    drop(state);
    expect(log.process().advance()).unwrap_or(-1)
}

#[unsafe(no_mangle)]
extern "C" fn files_take_ended(log: &mut Log, status: &mut c_int) -> *mut c_void {
    log.process()
        .queue
        .take_ended()
        .map_or(std::ptr::null_mut(), |(request, result)| {
            *status = result;
            request.0
        })
}
