//! Tests the detection of a data directory that was rolled back to an earlier copy.

use super::*;

struct Member {
    id: u64,
    file: Vec<u8>,
    starts: Starts,
    random: u64,
}

impl Member {
    fn new(id: u64, random: u64) -> Self {
        let mut member = Self {
            id,
            file: Vec::new(),
            starts: Starts::begin(&[], false, random),
            random,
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
        if let Some(bytes) = self.starts.to_store() {
            self.file = bytes.to_vec();
            self.starts.note_stored();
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
