//! Checks every combination of a standing, an occasion and the facts, also with each fact unreadable.

use super::{Fact, Fact::*, Fate::*, Likeness, Occasion, Occasion::*, Standing, Standing::*, decide};

const FACTS: u32 = Needed as u32 + 1;

fn check(standing: Standing, occasion: Occasion, facts: u32, unreadable: u32) {
    let read = |fact: Fact| (fact as u32 != unreadable).then_some(facts >> fact as u32 & 1 == 1);
    let Ok((fate, _)) = decide(standing, occasion, |fact| read(fact).ok_or(())) else {
        return assert!(unreadable < FACTS);
    };
    let is = |fact| read(fact) == Some(true);
    let cluster_had_it = is(EqualsIndexed) && (standing != Restored || is(Directory));
    let may_destroy = cluster_had_it || (standing == Replaced && is(LeftByMount));
    let stored_survives = is(EqualsIndexed) || is(OfDatabase) || (standing == Continues && is(Grown));
    let is_right = match (occasion, fate) {
        (Stored(Likeness::Equal) | Vacate { is_occupied: true } | Publish { has_moved: true }, _) => fate == Keep,
        (Stored(Likeness::Other { can_patch, can_repair }), Patch) => {
            may_destroy && !is(OfDatabase) && (can_patch || can_repair)
        }
        (Stored(_), Keep | Fetch) => (fate == Keep) == is(OfDatabase),
        (Vacate { .. }, Keep) => is(Needed),
        // A needless copy is a fault too.
        (Vacate { .. }, Delete | SetAside) => !is(Needed) && (fate == Delete) == may_destroy,
        (Publish { .. }, Keep | RescueStored) => (fate == Keep) == stored_survives,
        // A file that is kept here later replaces the stored one on all hosts.
        (
            Differs {
                is_recent,
                was_selected,
            },
            _,
        ) => {
            let is_author = match standing {
                Continues => true,
                Stopped | Rebooted if !is(Indexed) && read(Ordered) == Some(false) => true,
                Stopped => is_recent,
                Rebooted => is_recent && !is(Unflushed),
                Replaced | Follows | Restored => false,
            };
            match (is_author, is(Indexed), was_selected) {
                (false, true, _) => fate == Fetch,
                (false, false, true) => fate == SetAside,
                _ => fate == Keep,
            }
        }
        _ => false,
    };
    assert!(
        is_right,
        "{fate:?}: {standing:?}, {occasion:?}, {facts:#b} without bit {unreadable}"
    );
}

#[test]
fn content_is_destroyed_only_if_the_cluster_has_had_it_or_it_was_never_promised() {
    let pairs = [(false, false), (false, true), (true, false), (true, true)];
    let mut occasions = vec![Stored(Likeness::Equal)];
    occasions.extend(pairs.map(|(can_patch, can_repair)| Stored(Likeness::Other { can_patch, can_repair })));
    occasions.extend(pairs.map(|(is_recent, was_selected)| Differs {
        is_recent,
        was_selected,
    }));
    occasions.extend([false, true].map(|is_occupied| Vacate { is_occupied }));
    occasions.extend([false, true].map(|has_moved| Publish { has_moved }));
    for standing in [Continues, Stopped, Rebooted, Replaced, Follows, Restored] {
        for occasion in &occasions {
            for facts in 0..1 << FACTS {
                (0..=FACTS).for_each(|unreadable| check(standing, *occasion, facts, unreadable));
            }
        }
    }
}
