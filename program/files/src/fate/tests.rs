//! Checks every combination of a standing, an occasion and the facts, also with each fact unreadable, and of their signs.

use super::evidence::{self, FolderSign, FolderSign::*, Sign, Sign::*};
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
    let stored_survives =
        is(EqualsIndexed) || is(OfDatabase) || (standing == Continues && (is(Grown) || is(LeftByMount)));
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

#[test]
fn each_standing_needs_its_signs() {
    // The signs that must be seen, and those that must not. The first row that fits counts.
    let table: [(Standing, &[FolderSign], &[FolderSign]); 5] = [
        (Continues, &[WasLastActive, IsIntact, IsPresent], &[]),
        (Rebooted, &[WasLastActive, HasBooted], &[]),
        (Stopped, &[WasLastActive], &[]),
        (Replaced, &[WasStoring, WasActiveHere], &[HasBooted]),
        (Follows, &[], &[]),
    ];
    for signs in 0..2 << WasActiveHere as u32 {
        let sees = |sign: &FolderSign| signs >> *sign as u32 & 1 == 1;
        let row = table
            .iter()
            .find(|(_, with, without)| with.iter().all(sees) && !without.iter().any(sees));
        assert_eq!(
            Some(evidence::standing(|sign| sees(&sign))),
            row.map(|row| row.0),
            "{signs:#b}"
        );
    }
}

#[test]
fn each_fact_needs_its_signs_and_unreadable_content_proves_nothing() {
    // A fact holds if any of its rows fits.
    let table: [(Fact, &[Sign], &[Sign]); 12] = [
        (Indexed, &[HasEntry], &[]),
        (Ordered, &[MountOrders], &[]),
        (Directory, &[Exists, IsDirectory], &[]),
        (EqualsIndexed, &[Exists, HasEntry, HasIndexedContent], &[]),
        (Grown, &[Exists, HasEntry, BeginsWithIndexedContent], &[]),
        (LeftByMount, &[Exists, HasEntry, HasMountsCtime], &[HasSqliteHeader]),
        (Unflushed, &[Exists, WasMounted], &[HasEntry]),
        (Unflushed, &[Exists, HasEntry, WasBusy], &[]),
        (
            Unflushed,
            &[Exists, HasEntry, AttributesWereBusy, HasIndexedContent],
            &[],
        ),
        (OfDatabase, &[Exists, BelongsToDatabase], &[]),
        (Needed, &[Exists, LeadsToNode], &[]),
        (Needed, &[Exists, BelongsToDatabase], &[IsStoredCompanion]),
    ];
    for signs in 0..2 << LeadsToNode as u32 {
        let sees = |sign: &Sign| signs >> *sign as u32 & 1 == 1;
        for (fact, ..) in table {
            let mut rows = table.iter().filter(|row| row.0 as u32 == fact as u32);
            let holds = rows.any(|(_, with, without)| with.iter().all(sees) && !without.iter().any(sees));
            assert_eq!(
                evidence::is::<()>(fact, |sign| Ok(sees(&sign))),
                Ok(holds),
                "{fact:?}, {signs:#b}"
            );
        }
        let unreadable = |sign| match sign {
            HasIndexedContent | BeginsWithIndexedContent => Err(()),
            _ => Ok(sees(&sign)),
        };
        assert!(
            ![EqualsIndexed, Grown]
                .map(|fact| evidence::is(fact, unreadable))
                .contains(&Ok(true))
        );
    }
}
