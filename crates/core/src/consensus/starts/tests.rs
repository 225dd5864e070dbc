//! Tests the detection of a data directory that was rolled back to an earlier copy.

use super::*;

struct Member {
    id: u64,
    file: Vec<u8>,
    starts: Starts,
    random: u64,
    minute: u64,
}

impl Member {
    fn new(id: u64, random: u64) -> Self {
        let mut member = Self {
            id,
            file: Vec::new(),
            starts: Starts::begin(&[], false, random),
            random,
            minute: 0,
        };
        member.store();
        member
    }

    fn restart(&mut self) {
        self.random += 1;
        self.starts = Starts::begin(&self.file, true, self.random);
        self.store();
    }

    fn store(&mut self) {
        if let Some(bytes) = self.starts.begin_write() {
            self.file = bytes.to_vec();
            self.starts.end_write(true);
        }
    }

    /// Lets the log grow for `minutes`, in one run.
    fn append_for(&mut self, minutes: u64) {
        for _ in 0..minutes {
            self.starts.renew(self.minute, self.minute * 60_000);
            self.minute += 1;
            assert!(self.starts.renew(self.minute, self.minute * 60_000));
            self.store();
        }
    }
}

/// Lets two members exchange `Greeting` messages until neither has a reply. Returns the ids of the members that detected that
/// their own data directory was restored from an old copy.
fn meet<'a>(mut from: &'a mut Member, mut to: &'a mut Member) -> Vec<u64> {
    let mut set_back = Vec::new();
    for sent in 0..10 {
        let greeting = from.starts.greeting_for(to.id);
        set_back.extend(to.starts.is_set_back(from.id, greeting).then_some(to.id));
        let answers = to.starts.take(from.id, greeting);
        to.store();
        if !answers && sent > 0 {
            return set_back;
        }
        (from, to) = (to, from);
    }
    panic!("the greetings do not end");
}

fn pair() -> (Member, Member) {
    let (mut one, mut other) = (Member::new(1, 1000), Member::new(2, 2000));
    assert!(meet(&mut one, &mut other).is_empty());
    (one, other)
}

#[test]
fn an_earlier_copy_is_detected_once_also_after_more_starts() {
    for starts in [1, 2, 5] {
        let (mut one, mut other) = pair();
        let copy = one.file.clone();
        one.restart();
        assert!(meet(&mut one, &mut other).is_empty());
        one.file = copy;
        (0..starts).for_each(|_| one.restart());
        other.restart();
        assert_eq!(meet(&mut one, &mut other), [1]);
        one.restart();
        assert!(meet(&mut other, &mut one).is_empty());
    }
}

#[test]
fn many_starts_and_an_empty_directory_are_no_copy() {
    let (mut one, mut other) = pair();
    (0..3 * KEPT).for_each(|_| one.restart());
    assert!(meet(&mut one, &mut other).is_empty());
    one = Member::new(1, 5000);
    one.restart();
    assert!(meet(&mut one, &mut other).is_empty());
}

#[test]
fn a_damaged_file_counts_as_a_copy() {
    for at in (0..STORED_SIZE).step_by(7) {
        let (mut one, mut other) = pair();
        one.file[at] ^= 0x80;
        one.restart();
        assert_eq!(meet(&mut one, &mut other), [1]);
    }
}

#[test]
fn a_copy_of_the_same_run_is_detected_after_a_minute_of_writes() {
    for minutes in [1, 2, 3 * KEPT as u64] {
        let (mut one, mut other) = pair();
        let copy = one.file.clone();
        one.append_for(minutes);
        assert!(meet(&mut one, &mut other).is_empty());
        one.file = copy;
        one.restart();
        assert_eq!(meet(&mut one, &mut other), [1]);
    }
}

#[test]
fn a_token_needs_a_minute_and_a_new_entry() {
    let mut starts = Starts::begin(&[], true, 1);
    let looks = [
        (5, 1000),
        (6, 60_999),
        (6, 61_000),
        (6, 900_000),
        (7, 900_001),
        (8, 900_002),
    ];
    let renewed = looks.map(|(index, now)| starts.renew(index, now));
    assert_eq!(renewed, [false, false, true, false, true, false]);
}

#[test]
fn a_token_is_sent_once_it_is_stored() {
    let mut starts = Member::new(1, 1000).starts;
    let first = starts.greeting_for(2).mine;
    assert!(!starts.renew(0, 0) && starts.renew(1, 60_000));
    assert!(starts.begin_write().is_some() && !starts.end_write(false));
    let content = starts.begin_write().unwrap();
    assert!(starts.renew(2, 120_000) && starts.begin_write().is_none());
    assert_eq!(starts.greeting_for(2).mine, first);
    assert!(starts.end_write(true));
    assert_eq!(starts.greeting_for(2).mine.to_le_bytes(), content[8..16]);
}

#[test]
fn a_peer_may_be_absent_for_any_time() {
    for minutes in 0..2 * KEPT as u64 {
        // The second member remembers a small token from before the wipe, which arrives after larger ones.
        let (_, mut other) = pair();
        let (mut one, mut absent) = (Member::new(1, 5000), Member::new(3, 3000));
        one.append_for(3);
        assert!(meet(&mut one, &mut absent).is_empty());
        one.append_for(3);
        assert!(meet(&mut one, &mut other).is_empty());
        one.append_for(minutes);
        assert!(meet(&mut one, &mut absent).is_empty(), "{minutes}");
    }
}
