//! Simulates write transactions on the first test member's store, making the same calls as SQLite makes on a leader.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::directory::Files;
use super::holders::check_connection;
use super::member::Member;
use super::model::{Log, NAMES, Stamp, Stamps, Writes, below, chance, note, page_of};
use super::world::World;
use crate::pages::{Field, PAGE_SIZE};
use crate::store::{Busy, Connection, Transaction, Wait, is_intact};

/// A large transaction that is being appended to the log in several entries.
pub(super) struct Large {
    pub(super) database: usize,
    parts: VecDeque<Vec<u8>>,
    result: Stamps,
    /// The connection that wrote the transaction. None if its member has restarted since.
    pub(super) connection: Option<Connection>,
}

fn write_frame(connection: &mut Connection, at: usize, number: u32, stamp: Stamp) {
    connection.write_frame_header(at, number).unwrap();
    connection.write_frame_page(at, &page_of(number, stamp)).unwrap();
}

/// Checks that the connection reads the content `before`, and then commits `writes` on it. Chooses at random between writing WAL
/// frames and calling `Connection::stage`.
pub(super) fn write(connection: &mut Connection, before: &[Stamp], writes: &Writes) -> Arc<Transaction> {
    connection.begin_read();
    connection.lock().unwrap();
    check_connection(connection, before).unwrap();
    let (size, is_staged) = (writes.after(before).len() as u32, chance(30));
    connection.read(1, &mut [0; PAGE_SIZE], Wait::Disk).unwrap();
    for (at, (number, stamp)) in writes.0.iter().enumerate().filter(|_| size > 0) {
        match is_staged {
            true => connection.stage(*number, &page_of(*number, *stamp)).unwrap(),
            false => {
                // A rollback to a savepoint leaves a frame of another page behind.
                if chance(10) {
                    write_frame(connection, at, number + 1, 9);
                }
                let is_overwritten = chance(10);
                write_frame(connection, at, *number, stamp + u64::from(is_overwritten));
                if is_overwritten {
                    connection.write_frame_page(at, &page_of(*number, *stamp)).unwrap();
                }
            }
        }
    }
    if is_staged {
        connection.seal(size, chance(20));
    }
    connection.unlock(connection.frames_written(), size, size == 0);
    connection.end_read();
    connection.submit().unwrap().unwrap()
}

impl World {
    /// Applies the newest log entry on the first member. `own` is the number of transactions in the entry that this member
    /// proposed itself and still holds as uncommitted.
    fn apply_own(&mut self, own: usize) {
        let entry = self.log.at(self.log.last());
        self.members[0].apply(&entry.bytes, entry.term, own);
    }

    fn open_at_leader(&mut self, database: usize) -> Connection {
        self.members[0].apply_up_to(&self.log, self.log.last());
        Connection::open(&self.members[0].store, NAMES[database])
    }

    /// Runs several transactions, each of which builds on the uncommitted result of the previous one. Each is then either aborted
    /// or committed. A commit may batch several of them into one log entry.
    pub(super) fn write_own(&mut self, database: usize) {
        self.large.take_if(|large| large.database == database);
        let (mut pending, mut seen) = (VecDeque::new(), self.log.newest(database));
        // These transactions stay whole, because a member's mode is unknown.
        self.members[0].store.set_members(&[2]);
        for position in 0..=below(4) {
            let mut connection = self.open_at_leader(database);
            if position > 0 {
                connection.begin_read();
                check_connection(&mut connection, &self.log.newest(database)).unwrap();
                assert_eq!(connection.lock(), Err(Busy::Locked));
                connection.end_read();
                assert!(connection.write_behind());
            }
            // After a cut, a shared entry cannot express a hole.
            let near = [seen.len().saturating_sub(70).max(1) as u32, seen.len() as u32 + 5];
            let deletes = position == 0 && !seen.is_empty() && chance(5);
            let writes = if deletes {
                Writes::deletion()
            } else {
                Writes::draw(&seen, &near, 1 + below(4), false)
            };
            write(&mut connection, &seen, &writes);
            seen = writes.after(&seen);
            pending.push_back((connection, writes));
            if deletes {
                break;
            }
        }
        self.members[0].store.set_members(&[]);
        while !pending.is_empty() && chance(85) {
            let own = 1 + below(pending.len());
            note(if own > 1 { "shared entry" } else { "own entry" });
            let shared = pending.range(..own).flat_map(|(_, writes)| writes.0.clone());
            let shared = Writes(match chance(50) {
                true => shared.collect(),
                false => shared.collect::<BTreeMap<_, _>>().into_iter().collect(),
            });
            let (mut entry, after) = (shared.encode(database), shared.after(&self.log.newest(database)));
            // The model deletes a database with another page than the connection does.
            assert!(after.is_empty() || (pending[0].0.seal_entry(own, &mut entry).is_ok() && is_intact(&entry)));
            self.log.append(entry, Some((database, after)));
            self.apply_own(own);
            pending.drain(..own);
        }
        if !pending.is_empty() && chance(50) {
            note("overtaken");
            self.commit(database);
            self.members[0].apply_up_to(&self.log, self.log.last());
        }
        while !pending.is_empty() {
            note("abort");
            let mut other = self.open_at_leader(database);
            other.begin_read();
            assert_eq!(other.lock(), Err(Busy::Locked));
            pending.remove(below(pending.len())).unwrap().0.abort();
        }
    }

    /// Flips a bit in a page of a transaction, in memory or in its temporary file. No log entry may result from it.
    pub(super) fn damage_transaction(&mut self, database: usize) {
        let (mut connection, before) = (self.open_at_leader(database), self.log.newest(database));
        let writes = Writes::draw(&before, &[5], 1 + below(20), true);
        let transaction = write(&mut connection, &before, &writes);
        let (at, bit) = (below(transaction.count()), below(8 * PAGE_SIZE));
        if let Some(frame) = &transaction.pages.items[at].frame {
            note("flip in a transaction");
            frame.flip_bit(bit);
            let mut entry = writes.encode(database);
            let start = entry.len() - (transaction.count() - at) * PAGE_SIZE;
            entry[start..][..PAGE_SIZE].copy_from_slice(&frame[..]);
            assert!(connection.seal_entry(1, &mut entry).is_err() || !is_intact(&entry));
        } else if transaction.pages.items[at].hash == 0 {
            return;
        } else {
            note("flip in a temporary file");
            let scratch = self.members[0].directory.0.lock().scratch.upgrade().unwrap();
            scratch.0.lock().flip_bit(at as u32, bit);
        }
        let mut room = vec![0; Transaction::part_size(NAMES[database])];
        assert!(
            (0..transaction.parts()).any(|part| transaction.encode_part(NAMES[database], part, &mut room).is_err())
        );
    }

    pub(super) fn begin_large(&mut self, database: usize) {
        self.large = None;
        let (mut connection, before) = (self.open_at_leader(database), self.log.newest(database));
        let writes = Writes::draw(&before, self.sizes, 5 + below(30), true);
        let transaction = write(&mut connection, &before, &writes);
        if transaction.has_spilled() {
            note("spilled");
        }
        let encode = |number| {
            let mut part = vec![0; Transaction::part_size(NAMES[database])];
            let size = transaction.encode_part(NAMES[database], number, &mut part).unwrap();
            part[..size].to_vec()
        };
        self.large = Some(Large {
            database,
            parts: (0..transaction.parts()).map(encode).collect(),
            result: writes.after(&before),
            connection: Some(connection),
        });
    }

    pub(super) fn continue_large(&mut self) {
        let Some(mut large) = self.large.take() else { return };
        self.members[0].apply_up_to(&self.log, self.log.last());
        let part = large.parts.pop_front().unwrap();
        let is_last = large.parts.is_empty();
        note(if is_last { "last part" } else { "part" });
        self.log
            .append(part, is_last.then(|| (large.database, large.result.clone())));
        self.apply_own(large.connection.is_some().into());
        self.large = Some(large).filter(|_| !is_last);
    }
}

#[test]
fn a_bit_that_flips_in_a_pending_header_does_not_resize_the_database() {
    let (mut log, writes) = (Log::new(), Writes(vec![(1, 3), (2, 5), (3, 6)]));
    let mut member = Member::start(Files::default(), false, &log);
    let mut connection = Connection::open(&member.store, NAMES[0]);
    let transaction = write(&mut connection, &[], &writes);
    log.commit(0, &writes);
    let first_page = transaction.pages.items[0].frame.as_ref().unwrap();
    first_page.flip_bit(8 * (Field::Size as usize + 3));
    member.apply(&writes.sealed(0), log.term, 1);
    assert_eq!(member.store.size_of(NAMES[0]), Some(3));
    member.check(&log);
}
