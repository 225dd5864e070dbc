//! Simulates three members that apply one log at their own pace, with randomly chosen events.

use super::directory::Files;
use super::member::{Member, Saving};
use super::model::{Log, NAMES, Writes, below, chance, note, one_of};
use super::writers::Large;
use crate::store::blocks::Access;
use crate::store::{Demand, Fault};
use crate::store::{Wait, snapshots};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Faults {
    /// Full disks, failed syncs, and power losses. After a power loss a member restarts, and may keep its databases either in
    /// memory or on disk.
    Ordinary,
    /// The faults of `Ordinary`, plus a simulated power loss at each disk request.
    Crashes,
    /// The faults of `Ordinary`, plus flipped bits.
    Damage,
}

pub(super) struct World {
    pub(super) log: Log,
    pub(super) members: [Member; 3],
    pub(super) large: Option<Large>,
    /// The page counts that databases are resized to. They are near the sizes at which a tree gains a level.
    pub(super) sizes: &'static [u32],
    faults: Faults,
    /// The probability, in percent, that a member keeps its databases on disk rather than in memory. It applies at each start.
    file_mode: usize,
}

pub(super) fn lower_limits() {
    let (few, some) = (one_of(&[2, 8, 40]), one_of(&[1, 20, 4096]));
    crate::variation::LOWERED.set(vec![
        // The pages of a part; of a transaction that is not large; of the history and of unused space; of a list of changes.
        (512, few),
        (2048, 2 * few),
        (16 << 10, one_of(&[1, 30, 300])),
        (4096, some),
        (snapshots::RETRY_AFTER_MS, 0),
    ]);
}

impl World {
    pub(super) fn new(seed: u64, faults: Faults) -> Self {
        lower_limits();
        let (log, file_mode) = (Log::new(), one_of(&[30, 70, 100]));
        let files = || Files::empty(faults == Faults::Crashes);
        Self {
            members: [(); 3].map(|()| Member::start(files(), chance(file_mode), &log)),
            log,
            large: None,
            sizes: match seed % 10 {
                0 => &[1, 64, 65, 4095, 4096, 4097, 4200],
                1..5 => &[1, 2, 63, 64, 65, 128, 129, 200],
                _ => &[1, 2, 5, 20, 64, 65],
            },
            faults,
            file_mode,
        }
    }

    /// Appends a random transaction on `database` to the log, as if a leader other than the simulated members had committed it.
    pub(super) fn commit(&mut self, database: usize) {
        self.large.take_if(|large| large.database == database);
        let writes = match chance(4) {
            true => Writes::deletion(),
            false => Writes::draw(&self.log.newest(database), self.sizes, 1 + below(6), true),
        };
        self.log.commit(database, &writes);
        note(match self.log.newest(database).len() {
            0 => "deletion",
            4097.. => "three levels",
            _ => "commit",
        });
    }

    fn restart(&mut self, at: usize) {
        note("restart");
        if let Some(large) = self.large.as_mut().filter(|_| at == 0) {
            large.connection = None;
        }
        let member = &mut self.members[at];
        member.check_crashes(&self.log);
        member.check_and_end_views();
        // After a process is killed, the kernel still has its unsynced writes.
        let mut files = std::mem::take(&mut *member.directory.0.lock());
        if chance(60) || files.has_failed_sync {
            files = files.after_crash();
        }
        files.crashes = (self.faults == Faults::Crashes).then(Vec::new);
        *member = Member::start(files, chance(self.file_mode), &self.log);
        member.check(&self.log);
    }

    fn fill_disk(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.directory.0.lock().room = Some(below(5));
        let taken = member.take_snapshot();
        member.directory.0.lock().room = None;
        if let Err(fault) = taken {
            note("full disk");
            assert_eq!(fault, Fault::DiskFull);
            assert!(
                member
                    .store
                    .check_room(1, Demand::Grows)
                    .err()
                    .is_none_or(|fault| fault == Fault::DiskFull)
            );
            member.check(&self.log);
            if chance(50) {
                member.take_snapshot().unwrap();
                assert_eq!(member.store.check_room(1, Demand::Grows), Ok(()));
            }
        }
    }

    fn fail_sync(&mut self, at: usize) {
        let member = &mut self.members[at];
        member.finish_snapshot().unwrap();
        note("failed sync");
        member.directory.0.lock().fails_next_sync = true;
        let syncs = member.directory.0.lock().syncs;
        for _ in 0..2 {
            assert!(matches!(member.take_snapshot(), Err(Fault::Sync(_))));
        }
        assert_eq!(member.directory.0.lock().syncs, syncs + 1, "a failed sync was repeated");
        self.restart(at);
    }

    pub(super) fn step(&mut self) {
        let (at, database) = (below(3), below(NAMES.len()).min(below(NAMES.len() + 1)));
        let is_in_files = self.members[at].store.is_in_files() && self.members[at].store.is_sound();
        match below(100) {
            0..14 if self.large.is_none() || chance(25) => self.commit(database),
            14..20 if self.large.is_none() || chance(25) => self.write_own(database),
            20..23 if self.large.is_none() => self.begin_large(database),
            0..28 => self.continue_large(),
            28..30 => {
                if chance(50) {
                    self.log.term += 1;
                    self.large.take().inspect(|_| note("term ends a large transaction"));
                }
                self.log.append(Vec::new(), None);
            }
            30..33 => self.restart(at),
            33 | 34 if is_in_files => self.fill_disk(at),
            35 if is_in_files && chance(50) => self.fail_sync(at),
            36..42 if self.faults == Faults::Damage => self.damage(at, database),
            42..50 => self.transfer(at),
            _ => self.step_of_member(at, database),
        }
        self.members.iter().for_each(|member| member.check_crashes(&self.log));
    }

    fn step_of_member(&mut self, at: usize, database: usize) {
        let (member, log) = (&mut self.members[at], &self.log);
        let is_readable = member.store.is_sound() && !log.at(member.index()).after[database].is_empty();
        match below(100) {
            0..10 if is_readable => {
                let view = member.view(below(Member::KINDS_OF_VIEWS), database, log);
                member.holders.views.push(view);
            }
            10..25 if is_readable => member.back_up(database, log),
            25..35 if is_readable => member.follow(database, log),
            35..43 => member.check_a_view(),
            43..48 => member.check(log),
            48..55 => member.release_space(),
            55..75 => member.continue_snapshot().unwrap(),
            _ => member.apply_up_to(log, log.last().min(member.applied + one_of(&[1, 3, 100]))),
        }
    }

    fn transfer(&mut self, at: usize) {
        let [member, source] = self.members.get_disjoint_mut([at, (at + 1 + below(2)) % 3]).unwrap();
        if !source.store.is_sound() {
            return assert!(source.store.offer().is_err());
        }
        if source.applied > member.index() && chance(60) {
            member.catch_up(source, &self.log);
        } else {
            member.replace_from(source);
        }
        member.check(&self.log);
    }

    fn damage(&mut self, at: usize, database: usize) {
        if self.log.newest(database).is_empty() {
            return;
        }
        if self.large.is_none() && chance(15) {
            return self.damage_transaction(database);
        }
        let (diverges, hits_log) = (self.large.is_none() && chance(10), self.large.is_none() && chance(15));
        let [member, source] = self.members.get_disjoint_mut([at, (at + 1) % 3]).unwrap();
        member.apply_up_to(&self.log, self.log.last());
        if diverges {
            self.log.append(Vec::new(), None);
        } else if hits_log {
            let before = self.log.newest(database);
            let writes = Writes::draw(&before, self.sizes, 1 + below(6), true);
            self.log
                .append(writes.sealed(database), Some((database, writes.after(&before))));
        }
        source.apply_up_to(&self.log, self.log.last());
        match diverges {
            true => member.diverge_and_repair(source, database, &self.log),
            false if hits_log => member.damage_entry(source, &self.log),
            false if chance(20) => member.damage_memory(source, database, &self.log),
            false => member.damage_and_repair(source, database, &self.log),
        }
    }

    /// Checks that all members reach the end of the log, and then hold no pages except those of their databases.
    pub(super) fn finish(&mut self) {
        self.large = None;
        self.log.term += 1;
        self.log.append(Vec::new(), None);
        for member in &mut self.members {
            member.apply_up_to(&self.log, self.log.last());
            member.check_and_end_views();
            NAMES
                .iter()
                .for_each(|name| member.store.catalog.lock().history.forget(name));
            (0..2).for_each(|_| member.take_snapshot().unwrap());
            member.release_space();
            member.check(&self.log);
            member.check_crashes(&self.log);
            assert!(matches!(member.saving, Saving::No));
            check_space(member);
        }
    }
}

pub(super) fn check_space(member: &Member) {
    let (store, mut blocks, mut pages) = (&member.store, 0, 0);
    let image = store.image();
    assert_eq!(
        store.count(),
        image.len(),
        "a database that does not exist is still listed"
    );
    for tree in image.values() {
        let count = std::cell::Cell::new(0);
        let enters = |entry: &crate::store::node::Entry| {
            count.set(count.get() + usize::from(entry.slot().is_some()));
            true
        };
        let from = (&store.blocks, Access::once(Wait::Disk));
        tree.walk(from, 1, &enters, &mut |_, _| Ok(true)).unwrap();
        (blocks, pages) = (blocks + count.get(), pages + tree.size as usize);
    }
    // A repair keeps copies of pages.
    let frames = (store.blocks.pool.frames() - 1).saturating_sub(store.figures().repaired as usize);
    assert!(
        frames <= if store.is_in_files() { 0 } else { pages },
        "{frames} pages are still in memory"
    );
    let (used, idle) = (
        member.directory.0.lock().used_blocks(),
        crate::variation::tunable(16 << 10),
    );
    assert!(used < blocks + idle, "the file has {used} blocks instead of {blocks}");
}
