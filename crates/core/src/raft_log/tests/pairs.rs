//! Damages every pair of the log store's files in every way. A start then has all entries, or refuses.

use super::*;
use crate::pages::PAGE_SIZE;
use crate::raft_log::Access;
use crate::raft_log::manifest::MANIFEST;
use crate::raft_log::packing::fuzz::command;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Remove,
    Truncate,
    Flip,
    BadBlock,
}

const HARMS: [Harm; 4] = [Harm::Remove, Harm::Truncate, Harm::Flip, Harm::BadBlock];

fn harm(disk: &SimulatedDisk, (name, harm): (&str, Harm), random: &mut Random) {
    let (bytes, file) = (disk.read(name).unwrap(), disk.open(name, Access::Write).unwrap());
    let at = random.below(bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1);
    match harm {
        Harm::Remove => disk.remove(name).unwrap(),
        Harm::Truncate => file.set_len([0, at / 128 * 128, at][random.below(3) as usize]).unwrap(),
        Harm::Flip => {
            let byte = bytes.get(at as usize).unwrap_or(&0) ^ (1 << random.below(8));
            file.write_at(&[&[byte]], at).unwrap();
        }
        Harm::BadBlock => disk.state.lock().unreadable.push(name.to_owned()),
    }
}

fn data(index: u64) -> Vec<u8> {
    command("a", &[(2, [index as u8; PAGE_SIZE])])
}

/// Returns a directory and its last index. The seed decides whether the log's end is in an open segment, a closed one or a
/// leader's snapshot.
fn written(seed: u64, packs: bool) -> (SimulatedDisk, u64) {
    let image = World::new(0).disk.state.lock().image.clone();
    let disk = SimulatedDisk::new(image, 3 * PAGE_SIZE, Random::at(seed));
    let (mut process, _) = Process::start(&disk, Trailing::Entries(0), Some(packs), Random::at(seed)).unwrap();
    let settle = |process: &mut Process<Request>| {
        while process.begin_work().unwrap() {
            process.advance().unwrap();
        }
    };
    let snapshot = |index, trailing| Snapshot {
        term: 1,
        index,
        trailing,
        configuration: MEMBERS.to_vec(),
        data: vec![1],
        ..Snapshot::default()
    };
    process.store.set_vote(7).unwrap();
    let mut last = 3 + Random::at(seed).below(10);
    for index in 2..=last {
        let entry = Entry {
            term: 1,
            data: data(index),
            ..Entry::default()
        };
        process.queue.append(Request(vec![(0, entry)])).unwrap();
        if index % 4 == 0 {
            process.put(snapshot(index, 4));
        }
        settle(&mut process);
    }
    match seed % 3 {
        0 => {}
        1 => process.queue.close(FAILED),
        _ => {
            last += 2;
            process.put(snapshot(last, 0));
        }
    }
    settle(&mut process);
    process.store.recorder.write(true).unwrap();
    (disk, last)
}

/// Returns the number of cases.
fn run(seed: u64, packs: bool) -> Verdict<usize> {
    let ((whole, last), mut random) = (written(seed, packs), Random::at(seed));
    let names = whole.list().unwrap();
    let faults: Vec<_> = names
        .iter()
        .flat_map(|name| HARMS.map(|harm| (name.as_str(), harm)))
        .collect();
    let mut cases: Vec<_> = faults.iter().map(|one| vec![*one]).collect();
    for one in &faults {
        cases.extend(
            faults
                .iter()
                .filter(|other| other.0 < one.0)
                .map(|other| vec![*one, *other]),
        );
    }
    for case in &cases {
        let disk = SimulatedDisk::new(whole.state.lock().image.clone(), whole.segment_size(), Random::at(0));
        for fault in case {
            harm(&disk, *fault, &mut random);
        }
        let is_right = match LogStore::new(Arc::new(disk)).load(|_| Trailing::Entries(4), 0) {
            Ok(loaded) => {
                let mut entries = (loaded.start.first_index..).zip(loaded.entries());
                loaded.start.next_index == last + 1 && entries.all(|(index, it)| index == 1 || it.data == data(index))
            }
            // These faults leave the record of the end readable, so a refusal would be needless.
            Err(_) => !case
                .iter()
                .all(|fault| fault.0 == ".probe" || *fault == (MANIFEST, Harm::Flip)),
        };
        if !is_right {
            return Err(format!("seed {seed}, packed: {packs}: {case:?} in {names:?}"));
        }
    }
    Ok(cases.len())
}

#[test]
fn no_two_damaged_files_hide_a_loss() {
    let both = |seed| run(seed, false).unwrap() + run(seed, true).unwrap();
    let cases: usize = seeds_in("DQLITEPY_TEST_LOG_SEEDS", 0..6).map(both).sum();
    eprintln!("{cases} cases");
}

#[test]
fn the_pairs_find_each_planted_bug() {
    for rule in ["miss_manifest", "end_without_token"] {
        LEFT_OUT.set(rule);
        assert!((0..3).any(|seed| run(seed, false).is_err()), "{rule}");
    }
}

#[test]
fn the_token_survives_a_power_loss_after_the_first_start() {
    for seed in 0..20 {
        let disk = World::new(seed).disk;
        Process::<Request>::start(&disk, Trailing::Entries(0), None, Random::at(seed)).unwrap();
        let image = disk.state.lock().image.after_power_loss(&mut Random::at(seed));
        disk.state.lock().image = image;
        assert!(crate::raft_log::Manifest::read(&disk).is_current());
    }
}
