//! Compares the locks of programs with the rules of POSIX and `flock`.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dqlitepy_random::{Random, chosen_seed};
use dqlitepy_view::Lock;

use super::errno;
use crate::locks::{Claim, Locks};

fn byte(owner: u64, lock: Lock, at: u64) -> Claim {
    Claim {
        node: 0,
        handle: owner,
        owner,
        process: 1,
        is_flock: false,
        lock,
        start: at,
        end: at,
    }
}

fn set(locks: &Locks, claim: Claim, request: Option<u64>) -> Option<i32> {
    errno(locks.set(claim, &|node| node == claim.node, request))
}

#[test]
fn record_locks_agree_with_a_table_of_bytes() {
    let mut random = Random::new(chosen_seed(1));
    let mut below = |limit| random.index(limit);
    let (locks, mut files) = (Locks::default(), [[[Lock::None; 8]; 3]; 2]);
    for step in 0..20_000 {
        let (file, owner, start) = (below(2), below(3), below(8));
        let (end, lock) = (
            start + below(8 - start),
            [Lock::None, Lock::Shared, Lock::Exclusive][below(3)],
        );
        let claim = Claim {
            node: file as u64,
            handle: (file * 3 + owner) as u64,
            end: end as u64,
            ..byte(owner as u64, lock, start as u64)
        };
        let held = &mut files[file];
        let others = (0..3).filter(|it| *it != owner).flat_map(|it| &held[it][start..=end]);
        let is_free = matches!(
            (lock, others.max().unwrap()),
            (Lock::None, _) | (_, Lock::None) | (Lock::Shared, Lock::Shared)
        );
        assert_eq!(
            set(&locks, claim, None),
            (!is_free).then_some(libc::EAGAIN),
            "step {step}"
        );
        if is_free {
            held[owner][start..=end].fill(lock);
        }
        match below(30) {
            0 => locks.close(claim.handle, claim.owner, &|node| node == claim.node),
            1 => locks.release(claim.handle),
            _ => continue,
        }
        held[owner].fill(Lock::None);
    }
}

#[test]
fn flock_ignores_record_locks_and_loses_its_lock_in_a_failed_upgrade() {
    let locks = Locks::default();
    let flock = |owner, lock| {
        set(
            &locks,
            Claim {
                is_flock: true,
                ..byte(owner, lock, 0)
            },
            None,
        )
    };
    assert_eq!(set(&locks, byte(9, Lock::Exclusive, 0), None), None);
    assert_eq!([flock(1, Lock::Shared), flock(2, Lock::Shared)], [None, None]);
    assert_eq!(flock(1, Lock::Exclusive), Some(libc::EAGAIN));
    assert_eq!(flock(2, Lock::Exclusive), None);
}

#[test]
fn one_side_of_a_deadlock_fails_and_the_other_waits() {
    for is_interrupted in [false, true] {
        let locks: &Locks = Box::leak(Box::default());
        let (done, results) = mpsc::channel();
        for owner in 0..2 {
            assert_eq!(set(locks, byte(owner, Lock::Exclusive, owner), None), None);
        }
        for (owner, done) in [(0, done.clone()), (1, done)] {
            thread::spawn(move || done.send((owner, set(locks, byte(owner, Lock::Shared, 1 - owner), Some(owner)))));
        }
        let next = || results.recv_timeout(Duration::from_secs(120)).unwrap();
        let (loser, result) = next();
        assert_eq!(result, Some(libc::EDEADLK));
        match is_interrupted {
            true => assert!(!locks.interrupt(loser) && locks.interrupt(1 - loser)),
            false => locks.release(loser),
        }
        assert_eq!(next().1, is_interrupted.then_some(libc::EINTR));
    }
}
