//! Runs the model with entries that have pages, and with starts that switch between plain and packed segments.

use super::*;
use crate::pages::{PAGE_SIZE, Page};
use crate::raft_log::mark::{self, GUARD, MARK};
use crate::raft_log::packing::fuzz::{command, with_packed};
use crate::raft_log::{Access, entries, names, packing};
use crate::variation::LOWERED;
use crate::wire::link::slots::SLOTS;

pub(super) struct Switching {
    pages: Vec<Page>,
    /// None from the beginning of a switch until a start has ended.
    pub(super) is_marked: Option<bool>,
}

impl Switching {
    pub(super) fn wish(&mut self, random: &mut Random) -> Option<bool> {
        let wish = [None, Some(false), Some(true), Some(true)][random.below(4) as usize];
        self.is_marked.take_if(|it| wish == Some(!*it));
        wish
    }

    /// Changes pages of two databases. A page may come twice, get its old bytes back, or become incompressible.
    pub(super) fn command(&mut self, random: &mut Random) -> Vec<u8> {
        let database = random.below(2);
        let change = |_| {
            let number = random.below(3);
            let page = &mut self.pages[(3 * database + number) as usize];
            match random.below(10) {
                0 => page.fill_with(|| random.below(256) as u8),
                1 => page.fill(0),
                _ => page[1000 * random.below(3) as usize..][..100].fill(random.below(2) as u8),
            }
            (number + 2, *page)
        };
        let pages: Vec<_> = (0..=2 * database).map(change).collect();
        command(["a", "b"][database as usize], &pages)
    }

    /// An earlier release must never find a packed segment without the mark, or dqlite without the guard.
    pub(super) fn check(&self, disk: &SimulatedDisk) -> Verdict {
        for is_marked in [mark::read(disk).unwrap(), disk.size(GUARD).is_ok()] {
            require!(self.is_marked.is_none_or(|expected| expected == is_marked));
            require!(is_marked || packed_segments(disk).is_empty());
        }
        Ok(())
    }
}

fn packed_segments(disk: &SimulatedDisk) -> Vec<String> {
    let names = disk.list().unwrap();
    let segments = names::segments(&names).into_iter().map(|(_, name)| name.to_owned());
    segments
        .filter(|name| packing::is_packed(&disk.read(name).unwrap()))
        .collect()
}

fn world(seed: u64) -> World {
    let mut world = World::new(seed);
    LOWERED.set(vec![(SLOTS, [2, 5, SLOTS][seed as usize % 3])]);
    let image = world.disk.state.lock().image.clone();
    world.disk = SimulatedDisk::new(image, 8 * world.disk.segment_size(), world.random.fork());
    world.disk.state.lock().history = Some(Vec::new());
    world.switching = Some(Switching {
        pages: vec![[0; PAGE_SIZE]; 6],
        is_marked: Some(false),
    });
    world
}

#[test]
fn a_crash_in_either_format_or_amid_a_switch_keeps_what_was_acknowledged() {
    let run = |seed| run(world(seed)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let starts: u64 = seeds_in("DQLITEPY_TEST_LOG_SEEDS", 0..4).map(run).sum();
    eprintln!("{starts} starts");
}

#[test]
fn the_model_finds_each_planted_bug_of_packing() {
    for (rule, symptom) in [
        ("empty_slots", "is damaged from byte"),
        ("forget_before_unpacking", "holds other entries"),
        // The packer itself notices this bug, before the write.
        ("skip_outdated_slot", "does not unpack to its original"),
        ("sync_mark", "is_marked"),
        ("sync_removed_mark", "is_marked"),
    ] {
        LEFT_OUT.set(rule);
        let (seed, error) = (0..200)
            .find_map(|seed| Some((seed, run(world(seed)).err()?)))
            .expect(rule);
        eprintln!("{rule}: {seed}");
        assert!(error.contains(symptom), "{rule}: {error}");
    }
}

fn start(disk: &SimulatedDisk, wish: Option<bool>) -> std::io::Result<(Process<Request>, Loaded)> {
    Process::start(disk, Trailing::Bytes(20_000), wish, Random::at(0))
}

fn settle(process: &mut Process<Request>) {
    while process.begin_work().unwrap() {
        process.advance().unwrap();
    }
}

/// Returns a log of 31 entries, with three commands in each segment. The last segment is open.
fn packed_log() -> (SimulatedDisk, Process<Request>) {
    let image = World::new(0).disk.state.lock().image.clone();
    let disk = SimulatedDisk::new(image, 4 * PAGE_SIZE, Random::at(0));
    let (mut process, _) = start(&disk, Some(true)).unwrap();
    let entry = Entry {
        term: 1,
        data: command("a", &[(2, [7; PAGE_SIZE])]),
        ..Entry::default()
    };
    for _ in 0..30 {
        process.queue.append(Request(vec![(0, entry.clone())])).unwrap();
        settle(&mut process);
    }
    assert_eq!(packed_segments(&disk).len(), 10);
    (disk, process)
}

#[test]
fn a_start_limits_the_old_log_by_its_original_size_and_unpacks_all_of_it() {
    let (disk, mut process) = packed_log();
    process.put(Snapshot {
        term: 1,
        index: 31,
        trailing: 31,
        configuration: MEMBERS.to_vec(),
        data: vec![1],
        ..Snapshot::default()
    });
    settle(&mut process);
    for wish in [None, Some(false), None] {
        assert_eq!(start(&disk, wish).unwrap().1.entries().count(), 6);
    }
    assert!(packed_segments(&disk).is_empty());
}

#[test]
fn a_log_that_has_lost_its_mark_is_unpacked() {
    let (disk, _) = packed_log();
    disk.remove_folder(MARK, "format-2").unwrap();
    assert_eq!(start(&disk, None).unwrap().1.entries().count(), 31);
    assert!(packed_segments(&disk).is_empty());
}

#[test]
fn a_last_entry_that_does_not_unpack_is_damage_and_no_torn_write() {
    let (disk, _) = packed_log();
    let name = packed_segments(&disk).pop().unwrap();
    let bytes = disk.read(&name).unwrap();
    let end = entries::read(&bytes).1;
    let file = disk.open(&name, Access::Write).unwrap();
    file.write_at(&[&with_packed(&bytes[..end], &[0; 8])], 0).unwrap();
    let error = start(&disk, None).err().unwrap();
    assert_eq!(error.to_string(), format!("open-10 is damaged from byte {end} on"));
}

#[test]
fn an_unknown_format_is_named_and_nothing_changes() {
    let (disk, _) = packed_log();
    disk.create_folder(MARK, "format-3", b"Use\x1b9.9.\n").unwrap();
    disk.open("tmp-metadata1", Access::Create).unwrap();
    disk.state.lock().history = Some(Vec::new());
    for wish in [None, Some(false), Some(true)] {
        let error = start(&disk, wish).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().ends_with("open-0/format-3 says: Use 9.9."), "{error}");
    }
    assert!(disk.state.lock().history.take().unwrap().is_empty());
}
