//! Tests the limits and the stored bytes of packed entries. The log store's model covers crashes and switches.

use super::fuzz::{command, commands_in, segment_of, with_packed};
use super::*;
use crate::raft_log::simulated::Random;

fn noise(seed: u64) -> Page {
    let mut random = Random::at(seed << 32);
    std::array::from_fn(|_| random.below(256) as u8)
}

/// Returns the stored size of each command, or None where it is plain.
fn packed_sizes(commands: &[Vec<u8>]) -> Vec<Option<usize>> {
    let segment = segment_of(commands).unwrap();
    assert!(commands_in(segment.clone()) == commands);
    assert_eq!(original_size(&segment), plain(segment.clone()).unwrap().len());
    let size = |entry: LogEntry<'_>| (entry.kind == PACKED).then_some(entry.data.len());
    entries::of_segment(&segment).map(size).collect()
}

#[test]
fn a_known_page_costs_only_its_change_and_noise_stays_plain() {
    let mut page = noise(1);
    page[..512].fill(0);
    let first = command("a", &[(2, page)]);
    page[1000] ^= 1;
    let noisy = command("a", &[2, 3, 4, 5].map(|number| (number, noise(number))));
    let sizes = packed_sizes(&[first, noisy, command("a", &[(2, page)]), command("a", &[(5, page)])]);
    assert!(
        matches!(sizes[..], [Some(3584..), None, Some(..100), Some(3584..)]),
        "{sizes:?}"
    );
}

#[test]
fn commands_beyond_a_segment_stay_plain() {
    let pages: Vec<_> = (2..252).map(|number| (number, [number as u8; PAGE_SIZE])).collect();
    let sizes = packed_sizes(&vec![command("a", &pages); 9]);
    assert!(matches!(sizes[..], [.., Some(_), None]), "{sizes:?}");
}

#[test]
fn bulk_writes_stay_plain_until_their_pages_repeat() {
    let write = |first: u64, count| {
        command(
            "a",
            &Vec::from_iter((first..first + count).map(|it| (it, [7; PAGE_SIZE]))),
        )
    };
    let mut commands = vec![write(2, 257)];
    commands.extend((1..=10).map(|at| write(100 * at, 20)));
    commands.push(write(2, 3));
    commands.extend(vec![write(2, 20); 26]);
    let sizes = packed_sizes(&commands);
    let packed: Vec<_> = (0..sizes.len()).filter(|at| sizes[*at].is_some()).collect();
    assert_eq!(packed, [1, 2, 11, 34, 35, 36, 37]);
}

#[test]
fn shared_entries_are_packed_unless_their_pages_are_new_or_incompressible() {
    let packed = |known: u64, writers: u64, page: fn(u64) -> Page| {
        let write = |at: u64| {
            let numbers = (2..2 + known).chain(100 * at + known..100 * at + 20);
            let mut entry = command("a", &Vec::from_iter(numbers.map(|it| (it, page(it)))));
            entry.extend([*b"rcpt", (writers as u32).to_le_bytes()].as_flattened());
            (1..=writers).for_each(|writer| entry.extend([writer, 1, 0, 0, 0].map(u64::to_le_bytes).as_flattened()));
            entry
        };
        packed_sizes(&Vec::from_iter((1..=10).map(write)))
            .iter()
            .flatten()
            .count()
    };
    let even = |_| [7; PAGE_SIZE];
    assert_eq!(packed(4, 4, even), 10);
    assert_eq!([packed(4, 1, even), packed(2, 4, even)], [2, 2]);
    assert!(packed(4, 4, noise) <= 2);
}

#[test]
fn a_command_that_contradicts_its_seal_is_refused() {
    for mut entry in [
        command("a", &[(2, [7; PAGE_SIZE])]),
        command("a", &[2, 3, 4, 5].map(|it| (it, noise(it)))),
    ] {
        entry[2..4].copy_from_slice(&[0xa5, 0xe1]);
        assert_eq!(segment_of(&[entry]), Err(entries::FLIPPED));
    }
}

/// The entries follow the format's reference, and do not come from the packer.
#[test]
fn the_format_stays_readable() {
    let (mut segment, mut page, mut expected) = (2_u64.to_le_bytes().to_vec(), [0; PAGE_SIZE], Vec::new());
    for has_base in [0, 1] {
        page[8 * usize::from(has_base)..][..8].copy_from_slice(b"new word");
        let block = [
            &[0xf0, 44 - 15][..],
            [8, 1, 0].map(u32::to_le_bytes).as_flattened(),
            b"the head",
            &[0, has_base, 1, 0, has_base, 0],
            b"new word\0\0",
            &twox_hash::XxHash3_64::oneshot(&page).to_le_bytes(),
        ]
        .concat();
        segment = with_packed(
            &segment,
            &[[4104, 46].map(u32::to_le_bytes).as_flattened(), &block, &[0; 2]].concat(),
        );
        expected.push([&b"the head"[..], &page].concat());
    }
    assert_eq!(segment[32], 4);
    assert!(commands_in(segment.clone()) == expected);
    segment[0] = 1;
    assert!(commands_in(segment) == expected);
}

#[test]
fn the_fuzz_target_passes_with_noise() {
    for seed in 0..300 {
        super::fuzz::packed(&noise(seed)[..seed as usize]);
    }
}
