//! Tests the sizes and limits of the codec. The simulator and the fuzz target cover lost messages and connections.

use super::fuzz::{Ends, entry};
use super::slots::SLOTS;
use super::*;

const PAGE: Page = [7; PAGE_SIZE];

fn connected() -> Ends {
    let mut ends = Ends::default();
    ends.connect();
    ends
}

/// Returns the size of the message.
fn carry(ends: &mut Ends, entry: &[u8]) -> usize {
    let message = ends.send(&[entry]).unwrap();
    assert_eq!(ends.receive(&message, entry.len()).unwrap(), entry);
    message.len()
}

#[test]
fn a_busy_page_stays_while_others_pass_through_limited_memory() {
    let (mut ends, busy) = (connected(), [&entry("a", 2, &PAGE)[..], b"receipts"].concat());
    assert!(carry(&mut ends, &busy) > PAGE_SIZE);
    for number in 2..2 * SLOTS as u64 {
        assert!(carry(&mut ends, &entry("b", number, &PAGE)) > PAGE_SIZE);
        assert!(carry(&mut ends, &busy) < 160);
    }
    assert_eq!([ends.0.senders[&0].slots.len(), ends.0.receivers[&0].len()], [SLOTS; 2]);
    ends.0.close(0);
    assert!(ends.0.senders.is_empty() && ends.0.receivers.is_empty());
}

#[test]
fn a_large_message_goes_whole_and_changes_no_slot() {
    let (mut ends, other) = (connected(), entry("a", 2, &[8; PAGE_SIZE]));
    carry(&mut ends, &entry("a", 2, &PAGE));
    assert_eq!(ends.send(&[&other[..]; delta::MOST_PAGES + 2]), None);
    assert!(carry(&mut ends, &entry("a", 2, &PAGE)) < 160);
}

#[test]
fn the_token_of_an_earlier_connection_does_not_count() {
    let (mut ends, entry) = (connected(), entry("a", 2, &PAGE));
    let earlier = ends.0.senders[&0].token;
    ends.0.close(0);
    assert_eq!(ends.send(&[&entry]), None);
    ends.0.accept(earlier);
    assert_eq!(ends.send(&[&entry]), None);
}

#[test]
fn a_flipped_bit_in_a_kept_page_fails_the_message() {
    let (mut ends, entry) = (connected(), entry("a", 2, &PAGE));
    carry(&mut ends, &entry);
    ends.0.receivers.get_mut(&0).unwrap()[0][100] ^= 1;
    let message = ends.send(&[&entry]).unwrap();
    assert_eq!(ends.receive(&message, entry.len()), None);
}
