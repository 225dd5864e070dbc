//! Tests that long reads survive any number of commits to a few pages, in bounded memory and disk space.

use super::directory::Files;
use super::for_seeds;
use super::holders::{Report, check_version};
use super::member::Member;
use super::model::{Log, NAMES, Writes, below, chance, note, one_of};
use crate::variation::LOWERED;

const SIZE: u32 = 200;
const MOST_KEPT: usize = 300;

#[test]
fn reads_outlast_commits_that_exceed_the_history() {
    for_seeds(8, &["skipped version", "report", "files", "memory"], |seed| {
        LOWERED.set(vec![(16 << 10, MOST_KEPT)]);
        let (mut log, is_in_files) = (Log::new(), seed % 2 == 1);
        note(if is_in_files { "files" } else { "memory" });
        let mut member = Member::start(Files::default(), is_in_files, &log);
        let commit = |member: &mut Member, log: &mut Log, numbers: &[u32]| {
            let others = numbers.iter().map(|number| (*number, 1 + below(1 << 30) as u64));
            log.commit(1, &Writes([(1, SIZE.into())].into_iter().chain(others).collect()));
            member.apply_up_to(log, log.last());
        };
        commit(&mut member, &mut log, &(2..=SIZE).collect::<Vec<_>>());
        member.take_snapshot().unwrap();
        let busy: Vec<u32> = (0..6).map(|_| 2 + below(SIZE as usize - 1) as u32).collect();
        let (first, mut others) = (Report::begin(&member, 1), Vec::new());
        for _ in 0..1500 {
            commit(&mut member, &mut log, &[one_of(&busy), one_of(&busy)]);
            if chance(2) {
                if others.len() == 5 {
                    let ended: Report = others.swap_remove(below(5));
                    assert!(ended.check(&member.store, 1, &log));
                    note("report");
                }
                others.push(Report::begin(&member, 1));
                // No connection has asked for this version.
                check_version(&member.store, 1, 1 + below(log.last() as usize) as u64, &log);
                assert!(check_version(&member.store, 1, log.last() - 1, &log));
            }
            if chance(1) {
                member.take_snapshot().unwrap();
                member.release_space();
            }
            let (frames, blocks) = (
                member.store.blocks.pool.frames(),
                member.directory.0.lock().used_blocks(),
            );
            assert!(frames <= SIZE as usize + MOST_KEPT, "{frames} pages in memory");
            assert!(!is_in_files || blocks <= SIZE as usize + MOST_KEPT, "{blocks} blocks");
        }
        assert!(first.check(&member.store, 1, &log));
        drop((first, others));
        (0..MOST_KEPT).for_each(|_| commit(&mut member, &mut log, &busy));
        assert!(member.store.open_history(NAMES[1]).unwrap().1 > 1500);
    });
}
