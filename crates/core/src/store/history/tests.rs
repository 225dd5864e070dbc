//! Tests how the databases share the limits of the history.

use super::*;

const SIZE: usize = 3 * MOST_KEPT;

fn add(history: &mut History, name: &[u8], index: u64, cost: usize) {
    add_while_read(history, name, index, cost, None, 0);
}

/// Clients read the database "read" as of each index from `read` on.
fn add_while_read(history: &mut History, name: &[u8], index: u64, cost: usize, limit: Option<u64>, read: u64) {
    let before = Tree {
        size: SIZE as u32,
        ..Tree::default()
    };
    let step = Step {
        index,
        before,
        checksum: 1,
        numbers: (cost < 1000).then(|| vec![2, 1]),
        cost,
        slots: 0,
        time: Instant::now(),
    };
    history.open(&name.into(), 1, true);
    history.add(&name.into(), step, limit, name == b"read");
    history.trim(Instant::now, |name, at| name == b"read" && at.end > read);
}

fn oldest(history: &History, name: &[u8]) -> u64 {
    history.get(name).unwrap().oldest
}

#[test]
fn a_record_for_workers_lists_the_changed_pages_and_keeps_none() {
    let (mut history, name) = (History::default(), Name::from(&b"app"[..]));
    let lineage = history.open(&name, 1, false).lineage;
    let last = MOST_NOTED as u64;
    for index in 2..=last {
        let step = Step {
            index,
            before: Tree::default(),
            checksum: 1,
            numbers: Some(vec![1, index as u32]),
            cost: 2,
            slots: 2,
            time: Instant::now(),
        };
        history.add(&name, step, None, false);
    }
    assert_eq!((history.kept, history.slots), (0, 0));
    let (record, page) = (history.open(&name, last, false), last as u32);
    assert_eq!((record.oldest, record.last_change()), (last / 2, last));
    assert_eq!(record.changed(last - 2), Some(vec![1, page - 1, page]));
    assert!(record.has_lost(last - 1, page..page + 1) && !record.has_lost(last - 1, 2..page));

    let record = history.open(&name, last, true);
    assert_eq!(
        (record.lineage, record.oldest, record.keeps_versions()),
        (lineage, last, true)
    );
    assert!(history.open(&name, last, false).keeps_versions());
}

#[test]
fn the_records_for_workers_share_one_limit() {
    let mut history = History::default();
    for index in 2..500 {
        let name = Name::from(index.to_string().as_bytes());
        history.open(&name, 1, false);
        let step = Step {
            index,
            before: Tree::default(),
            checksum: 1,
            numbers: Some((1..=MOST_LISTED as u32).collect()),
            cost: 0,
            slots: 0,
            time: Instant::now(),
        };
        history.add(&name, step, None, false);
        assert_eq!(history.get(&name).unwrap().last_change(), index);
        let room = history
            .records
            .values()
            .flat_map(|it| &it.noted)
            .map(VecDeque::capacity);
        assert!(room.sum::<usize>() <= MOST_NOTED_IN_ALL);
    }
    assert_eq!((oldest(&history, b"2"), oldest(&history, b"499")), (2, 1));
}

#[test]
fn a_version_that_is_read_outlasts_a_rewrite_until_its_grace_ends() {
    let mut history = History::default();
    add(&mut history, b"quiet", 2, 1);
    add(&mut history, b"read", 3, 1);
    add_while_read(&mut history, b"read", 4, SIZE, None, 3);
    add_while_read(&mut history, b"quiet", 5, 1, None, 3);
    assert_eq!([oldest(&history, b"quiet"), oldest(&history, b"read")], [1, 3]);
    let end = history.next_end_of_grace().unwrap();
    history.trim(|| end, |_, _| true);
    assert_eq!([oldest(&history, b"quiet"), oldest(&history, b"read")], [1, 4]);
    assert_eq!((history.kept, history.next_end_of_grace()), (2, None));
}

#[test]
fn a_grace_stays_within_two_copies_and_the_memory_limit() {
    for (limit, most) in [(None, MOST_KEPT + 2 * SIZE), (Some((SIZE * PAGE_SIZE) as u64), SIZE)] {
        let mut history = History::default();
        for index in 2..200 {
            add_while_read(&mut history, b"read", index, 1000, limit, 1);
            add_while_read(&mut history, b"busy", index, 1, limit, 1);
            assert!(history.kept <= most + 200);
            assert_eq!(oldest(&history, b"read") == 1, (index as usize - 1) * 1000 <= most);
        }
        let loss = if limit.is_some() {
            Loss::MemoryLimit
        } else {
            Loss::Memory
        };
        assert_eq!(history.get(b"read").unwrap().loss_of(1), Some(loss));
        let end = history.next_end_of_grace().unwrap() + GRACE;
        history.trim(|| end, |_, _| true);
        assert!(history.kept <= MOST_KEPT);
    }
}

#[test]
fn many_changes_of_few_pages_are_listed() {
    let mut history = History::default();
    (2..5000).for_each(|index| add(&mut history, b"a", index, 2));
    assert_eq!(history.get(b"a").unwrap().changed(1), Some(vec![1, 2]));
}

#[test]
fn a_busy_database_does_not_evict_the_versions_of_a_quiet_one() {
    let mut history = History::default();
    for index in 1..1000 {
        add(&mut history, b"quiet", 2 * index, 1);
        add(&mut history, b"busy", 2 * index + 1, 100);
        assert!(history.kept <= MOST_KEPT);
    }
    assert_eq!(history.get(b"quiet").unwrap().oldest, 1);
}
