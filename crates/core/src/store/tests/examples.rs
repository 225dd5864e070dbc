//! Tests cases that the randomized store tests do not reach: a page tree with four levels, SQLite's lock-byte page, snapshots
//! with a WAL, and malformed input.

use std::sync::Arc;

use super::directory::Files;
use super::member::{Member, bytes_of, joined, stamps_in};
use super::model::{Log, NAMES, Writes, below, page_of, seed_random};
use crate::pages::{LOCK_PAGE, PAGE_SIZE};
use crate::store::blocks::Access;
use crate::store::node::Place;
use crate::store::salvage::NoLimit;
use crate::store::words::Words;
use crate::store::{Committed, Connection, Store, Wait};

fn member_after(log: &Log, is_in_files: bool) -> Member {
    let mut member = Member::start(Files::default(), is_in_files, log);
    member.apply_up_to(log, log.last());
    member
}

#[test]
fn a_database_grows_beyond_the_lock_page_and_shrinks_again() {
    let mut log = Log::new();
    let mut member = member_after(&log, true);
    for size in [LOCK_PAGE - 1, LOCK_PAGE + 1, LOCK_PAGE - 2, 2, LOCK_PAGE + 70] {
        let writes = Writes(vec![(1, size.into()), (size, 7)]);
        // Other engines may hold any bytes in the lock page.
        let sent = Writes([&writes.0[..], &[(LOCK_PAGE, 9)]].concat());
        log.append(sent.encode(0), Some((0, writes.after(&log.newest(0)))));
        member.apply_up_to(&log, log.last());
        member.take_snapshot().unwrap();
        let files = member.directory.0.lock().after_crash();
        member = Member::start(files, true, &log);
        member.check(&log);
    }
}

/// Returns a snapshot of a two-page database with a WAL. Each WAL frame is given as (page number, content, database size). The
/// size is 0 unless the frame is a commit.
fn snapshot_with_wal(frames: &[(u32, u64, u32)]) -> Vec<u8> {
    let mut wal = vec![0; 32];
    for (number, stamp, size) in frames {
        wal.extend([*number, *size, 0, 0, 0, 0].map(u32::to_be_bytes).concat());
        wal.extend(page_of(*number, *stamp));
    }
    let mut out = Words::default();
    out.words([1, 1, NAMES[0][0].into(), 2 * PAGE_SIZE as u64, wal.len() as u64]);
    [&out.0[..], &page_of(1, 2), &page_of(2, 5), &wal].concat()
}

#[test]
fn the_wal_of_an_old_snapshot_is_applied_only_if_it_is_whole() {
    for is_in_files in [false, true] {
        let store = member_after(&Log::new(), is_in_files).store;
        let import = |frames| {
            let image = store.receive(&mut &snapshot_with_wal(frames)[..], 1);
            image.ok().map(|image| stamps_in(&store, &image[NAMES[0]]))
        };
        assert_eq!(import(&[]), Some(vec![2, 5]));
        assert_eq!(import(&[(3, 6, 0), (1, 3, 3), (3, 8, 3)]), Some(vec![3, 5, 8]));
        assert_eq!(import(&[(3, 6, 0), (1, 3, 3), (1, 1, 1)]), Some(vec![1]));
        assert_eq!(import(&[(2, 6, 0)]), None, "no commit");
        assert_eq!(import(&[(1, 4, 0), (4, 6, 4)]), None, "page 3 is missing");
    }
}

/// Returns a corrupted copy of `bytes`: truncated, or with one of the first words replaced.
fn spoilt(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let word = [0, 1, 64, 1 << 31, u32::MAX.into(), 1 << 32, u64::MAX][below(7)];
    match below(2 * (bytes.len() / 8).min(12)) {
        at if at % 2 == 0 => bytes[4 * at..][..8].copy_from_slice(&u64::to_le_bytes(word)),
        _ => bytes.truncate(below(bytes.len())),
    }
    bytes
}

#[test]
fn malformed_input_causes_no_panic_and_changes_nothing() {
    seed_random(1);
    let mut log = Log::new();
    log.commit(0, &Writes(vec![(1, 70), (2, 5), (70, 6)]));
    let mut member = member_after(&log, true);
    member.take_snapshot().unwrap();
    let (store, offer) = (&member.store, member.store.offer().unwrap());
    let record = member.directory.0.lock().snapshots[0].content.clone();
    let snapshots = [
        joined(&store.export_offer(&offer).unwrap()),
        snapshot_with_wal(&[(2, 6, 2)]),
    ];
    let receiver = Store::new(None).unwrap();
    for round in 0..600 {
        let _ = receiver.receive(&mut &spoilt(&snapshots[round % 2])[..], 1);

        let changed = spoilt(&record);
        let loaded = store.load(&mut &changed[..], 1, &|| unreachable!(), &|_| Ok(()));
        assert!(loaded.is_err() || changed == *record || changed.starts_with(&1_u64.to_le_bytes()));

        let mut question = Words::default();
        question.words([[1, 2, 3, 4, 6][round % 5], offer.id, 0, 1, 64]);
        let _ = store
            .answer(&spoilt(&question.0))
            .and_then(|answer| bytes_of(store, &answer));

        let (bytes, before) = (&spoilt(&log.at(1).bytes), receiver.checksum());
        let entry = Committed {
            index: 1,
            bytes,
            own: 0,
            wait: Wait::No,
        };
        assert!(receiver.apply(&entry, 1, &NoLimit).is_ok() || receiver.checksum() == before);
    }
    member.check(&log);
}

#[test]
fn a_large_entry_reuses_the_frames_that_no_reader_holds() {
    const PAGES: u32 = 2100;
    let all = |stamp: u64| {
        Writes(
            [(1, PAGES.into())]
                .into_iter()
                .chain((2..=PAGES).chain([9]).map(|at| (at, stamp)))
                .collect(),
        )
    };
    let mut log = Log::new();
    let mut member = member_after(&log, false);
    let mut address_after = |stamp| {
        log.commit(0, &all(stamp));
        member.apply_up_to(&log, log.last());
        member.check(&log);
        let (store, tree) = (Arc::clone(&member.store), member.store.image()[NAMES[0]].clone());
        match tree.find(&store.blocks, 100, 0, Access::once(Wait::No)).unwrap().place {
            Place::Page(frame) => (frame.as_ptr().addr(), store, tree),
            _ => unreachable!(),
        }
    };
    let first = address_after(5).0;
    let (second, store, held) = address_after(6);
    assert_eq!(first, second);
    assert_ne!(second, address_after(7).0);
    assert!(stamps_in(&store, &held)[1..].iter().all(|stamp| *stamp == 6));
}

#[test]
fn page_1_is_verified_only_for_a_connection_that_will_read_it() {
    let mut log = Log::new();
    log.commit(0, &Writes(vec![(1, 2), (2, 5)]));
    let mut member = member_after(&log, false);
    let store = Arc::clone(&member.store);
    let damage = || {
        let found = store.image()[NAMES[0]].find(&store.blocks, 0, 0, Access::once(Wait::No));
        match found.unwrap().place {
            Place::Page(frame) => frame.flip_bit(9000),
            _ => unreachable!(),
        }
    };
    let (mut reader, mut page) = (Connection::open(&store, NAMES[0]), [0; PAGE_SIZE]);
    reader.begin_read();
    reader.read(1, &mut page, Wait::No).unwrap();
    damage();
    assert!(reader.has_first_page());
    reader.end_read();
    assert!(reader.has_first_page() && !Connection::open(&store, NAMES[0]).has_first_page());
    reader.begin_read();
    assert!(reader.read(1, &mut page, Wait::No).is_err());
    reader.end_read();
    log.commit(0, &Writes(vec![(1, 3), (3, 5)]));
    member.apply_up_to(&log, log.last());
    assert!(reader.has_first_page());
    damage();
    assert!(!reader.has_first_page());
}

#[test]
fn an_unknown_order_of_wal_writes_commits_nothing() {
    let commits = |writes: &str, frames| {
        let mut connection = Connection::open(&Store::new(None).unwrap(), NAMES[0]);
        connection.begin_read();
        connection.lock().unwrap();
        let written = writes.split(' ').try_for_each(|write| match write.split_at(1) {
            ("h", at) => connection.write_frame_header(at.parse().unwrap(), 2),
            (_, at) => connection.write_frame_page(at.parse().unwrap(), &page_of(2, 5)),
        });
        connection.unlock(frames, 2, false);
        written.is_ok() && connection.submit().is_ok()
    };
    assert!(commits("h0 p0 h1 p1 p0", 2));
    for writes in [
        "p0 h0 p1 h1",
        "h0 p0 h1 p1 p0 h0",
        "h0 h1 p0 p1",
        "p0 p1 h0 h1",
        "h0 p1",
        "h0 p0 p1",
        "h0 p0 h1",
        "h0 p0",
        "h1 p1 h0 p0",
    ] {
        assert!(!commits(writes, 2), "{writes}");
    }
}
