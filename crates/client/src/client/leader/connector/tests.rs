//! Tests the search for the leader among nodes that hang, refuse, redirect or lie.

use std::thread;

use super::*;
use crate::client::fake::{Fake, Fault, connector, nobody, parsed, soon};
use crate::client::{Member, Role};
use crate::net::Stream;

/// A timeout longer than the tests' deadline (`soon()`), so that a search which waits for it to expire fails the test.
const NEVER: Duration = Duration::from_secs(3600);

/// A timeout in ms that is long enough to ask every node, even if the machine stalls.
const LONG: u64 = 4000;

fn found(connector: &Connector, deadline: Instant) -> String {
    connector.leader(deadline).map(|(_, address)| address).unwrap()
}

fn failed(connector: &Connector, millis: u64) -> Error {
    let deadline = Instant::now() + Duration::from_millis(millis);
    connector.leader(deadline).err().unwrap()
}

/// Returns a connector that waits almost forever for a hung node when it asks the nodes in parallel who the leader is.
fn patient(addresses: &[String]) -> Connector {
    let mut connector = connector(addresses);
    connector.patience.in_search = NEVER;
    connector
}

#[test]
fn the_only_node_leads() {
    let fake = Fake::new("V");
    assert_eq!(found(&connector(&fake.addresses), soon()), fake.address(1));
}

#[test]
fn nodes_of_an_old_release_are_skipped_also_if_they_claim_to_lead() {
    let fake = Fake::new("VVV");
    fake.fault(1, Fault::Old);
    fake.fault(2, Fault::Old);
    let error = failed(&connector(&fake.addresses), LONG);
    assert!(error.message().contains("runs libdqlitepy before 0.10"), "{error}");
    assert_eq!(error.kind(), Kind::NoLeader);
    fake.world().leader = 3;
    for _ in 0..20 {
        assert_eq!(found(&connector(&fake.addresses), soon()), fake.address(3));
    }
}

#[test]
fn a_search_among_old_nodes_ends_without_waiting() {
    let fake = Fake::new("VV");
    fake.fault(1, Fault::Old);
    fake.fault(2, Fault::Old);
    let error = failed(&connector(&[fake.addresses.clone(), vec![nobody()]].concat()), LONG);
    assert_eq!(error.kind(), Kind::Invalid);
    assert!(error.message().contains("stop all members and workers"), "{error}");
}

#[test]
fn a_follower_names_the_leader() {
    let fake = Fake::new("VV");
    assert_eq!(found(&connector(&fake.addresses[1..]), soon()), fake.address(1));
}

#[test]
fn a_spare_names_the_members_and_one_of_them_leads() {
    let fake = Fake::new("VP");
    assert_eq!(found(&connector(&fake.addresses[1..]), soon()), fake.address(1));
}

/// Makes node 1 a removed member with the outdated member list `roles`. The other nodes have the current list `now`. Both lists
/// have one letter per node: V (voter), S (stand-by, a non-voting replica), P (spare, a member without data) or `-` (not a
/// member).
fn removed(fake: &Fake, roles: &str, now: &str) {
    let mut world = fake.world();
    let all = world.members.clone();
    let with = |roles: &str| -> Vec<Member> {
        let dealt = all.iter().cloned().zip(roles.chars());
        let role = |letter| match letter {
            'V' => Role::Voter,
            'S' => Role::StandBy,
            _ => Role::Spare,
        };
        dealt
            .filter(|(_, letter)| *letter != '-')
            .map(|(member, letter)| Member {
                role: role(letter),
                ..member
            })
            .collect()
    };
    world.outdated.insert(1, with(roles));
    world.members = with(now);
}

#[test]
fn one_that_was_removed_knows_those_who_lead_now() {
    let fake = Fake::new("VVVV");
    removed(&fake, "VVSP", "--VV");
    fake.fault(2, Fault::Closes);
    fake.world().leader = 3;
    let client = connector(&fake.addresses[..1]);
    assert_eq!(found(&client, soon()), fake.address(3));
    fake.world().leader = 4;
    assert_eq!(found(&client, soon()), fake.address(4));
}

/// The search follows a chain of outdated member lists until it reaches a current member.
#[test]
fn one_list_leads_to_the_next() {
    let fake = Fake::new("VVVVV");
    let all = fake.world().members.clone();
    removed(&fake, "VVV--", "---VV");
    fake.world().outdated.insert(2, all[1..].to_vec());
    fake.fault(3, Fault::Closes);
    fake.world().leader = 5;
    assert_eq!(found(&connector(&fake.addresses[..1]), soon()), fake.address(5));
}

/// Node 1 has lost its data and now leads a new cluster. A client accepts it as the leader if its address is in the client's own
/// address list, but not if the client learned the address from another node's member list.
#[test]
fn no_list_leads_into_another_cluster() {
    let fake = Fake::new("VVP");
    fake.fault(2, Fault::Closes);
    let client = connector(&fake.addresses[2..]);
    assert_eq!(found(&client, soon()), fake.address(1));
    fake.fault(1, Fault::Elsewhere);
    let error = failed(&client, LONG);
    let reason = format!(
        "{}: belongs to another cluster than the nodes that named it",
        fake.address(1)
    );
    assert!(error.message().contains(&reason), "{error}");
    assert!(error.message().contains("0 of 2 voters answered; 2 needed"), "{error}");
    assert!(
        error.message().contains(&format!("{}: the node", fake.address(2))),
        "{error}"
    );
    assert_eq!(
        found(
            &connector(&[fake.address(3).to_owned(), fake.address(1).to_owned()]),
            soon()
        ),
        fake.address(1)
    );
}

#[test]
fn a_node_that_hangs_delays_nobody() {
    let fake = Fake::new("VVV");
    fake.fault(3, Fault::Hangs);
    let hanging_first = [fake.address(3).to_owned(), fake.address(1).to_owned()];
    assert_eq!(found(&patient(&hanging_first), soon()), fake.address(1));
}

#[test]
fn an_election_is_noticed_while_a_node_hangs() {
    let fake = Fake::new("VVV");
    fake.world().leader = 0;
    fake.fault(3, Fault::Hangs);
    let connector = patient(&fake.addresses);
    thread::scope(|scope| {
        let search = scope.spawn(|| found(&connector, soon()));
        fake.until(|world| world.asked(1) > 1 && world.asked(2) > 1);
        fake.world().leader = 2;
        assert_eq!(search.join().unwrap(), fake.address(2));
    });
}

/// A hung leader does not delay the search, although the followers keep naming it until they elect a new one.
#[test]
fn a_leader_that_vanished_delays_nobody() {
    let fake = Fake::new("VVV");
    fake.fault(1, Fault::Hangs);
    for first in [1, 2, 3] {
        fake.world().leader = 1;
        fake.world().asked.clear();
        let connector = patient(&fake.addresses[first - 1..]);
        thread::scope(|scope| {
            let search = scope.spawn(|| found(&connector, soon()));
            fake.until(|world| world.asked(1) > 0 && world.asked(2) > 2);
            fake.world().leader = 2;
            assert_eq!(search.join().unwrap(), fake.address(2));
        });
    }
}

#[test]
fn the_last_leader_is_asked_first_and_alone() {
    let fake = Fake::new("VVV");
    let mut connector = patient(&fake.addresses);
    // They hang so that none of them is asked again by a thread that comes late.
    fake.fault(2, Fault::Hangs);
    fake.fault(3, Fault::Hangs);
    found(&connector, soon());
    fake.until(|world| world.asked.len() == 3);
    fake.world().faults.clear();
    fake.world().asked.clear();
    connector.patience.alone = NEVER;
    assert_eq!(found(&connector, soon()), fake.address(1));
    assert_eq!(fake.world().asked.keys().collect::<Vec<_>>(), [&1]);

    fake.world().leader = 3;
    assert_eq!(found(&connector, soon()), fake.address(3), "it names its successor");
    fake.fault(3, Fault::Hangs);
    fake.world().leader = 2;
    connector.patience.alone = limits::QUICK;
    assert_eq!(found(&connector, soon()), fake.address(2), "it hangs");
}

#[test]
fn a_successor_that_another_session_has_found_is_asked_first() {
    let fake = Fake::new("VVV");
    fake.world().leader = 3;
    let (finder, other) = (connector(&fake.addresses), connector(&fake.addresses));
    let silent = SilentLeader {
        address: fake.addresses[0].clone(),
        term: None,
        waited: NEVER,
    };
    finder
        .dialer
        .contacts
        .probes()
        .note_successor(&silent.address, &fake.addresses[2], true);
    assert_eq!(other.successor(&silent, &|| true, soon()).unwrap(), fake.address(3));
    assert_eq!(fake.world().asked.keys().collect::<Vec<_>>(), [&3]);
}

#[test]
fn a_node_without_a_vote_asks_one_voter_for_the_successor() {
    for id in [4, 5] {
        let fake = Fake::new("VVVSP");
        let silent = SilentLeader {
            address: fake.addresses[0].clone(),
            term: None,
            waited: NEVER,
        };
        let connector = at(&fake, id, false);
        assert_eq!(connector.successor(&silent, &|| true, soon()), None);
        assert_eq!([1, 2, 3].map(|id| fake.world().asked(id)).iter().sum::<u32>(), 1);
        fake.world().leader = 2;
        assert_eq!(connector.successor(&silent, &|| true, soon()).unwrap(), fake.address(2));
    }
}

#[test]
fn a_successor_of_an_unknown_term_redirects_no_other_session() {
    let fake = Fake::new("VVV");
    let (finder, other) = (connector(&fake.addresses), connector(&fake.addresses));
    let silent = SilentLeader {
        address: fake.addresses[2].clone(),
        term: None,
        waited: NEVER,
    };
    assert_eq!(finder.successor(&silent, &|| true, soon()).unwrap(), fake.address(1));
    assert!(
        other
            .known_successor(&silent.address, &other.dialer.call, soon())
            .is_none()
    );
}

#[test]
fn each_node_has_its_own_reason_and_the_votes_are_counted() {
    let fake = Fake::new("VVVSP");
    fake.world().leader = 0;
    fake.fault(2, Fault::Names(3));
    fake.fault(3, Fault::Hangs);
    let nobody = nobody();
    let mut addresses = fake.addresses.clone();
    addresses.push(nobody.clone());
    let error = failed(&connector(&addresses), LONG);
    assert_eq!(error.kind(), Kind::NoLeader);
    let text = error.message();
    for part in [
        "(2 of 3 voters answered; 2 needed)".to_owned(),
        format!("{}: knows no leader", fake.address(1)),
        format!("{}: says {} leads", fake.address(2), fake.address(3)),
        format!("{}: no answer", fake.address(3)),
        format!("{}: has no vote", fake.address(4)),
        format!("{}: has no vote", fake.address(5)),
        format!("{nobody}: connecting to {nobody}: Connection refused"),
    ] {
        assert!(text.contains(&part), "{part} is not in {text}");
    }
}

#[test]
fn one_that_names_another_which_denies_it_is_no_way() {
    let fake = Fake::new("VV");
    fake.fault(1, Fault::Names(2));
    fake.fault(2, Fault::Ignorant);
    let error = failed(&connector(&fake.addresses[..1]), LONG);
    let denied = format!(
        "{}: says {} leads; {}: knows no leader",
        fake.address(1),
        fake.address(2),
        fake.address(2)
    );
    assert!(error.message().contains(&denied), "{error}");
    assert!(error.message().contains("2 of 2 voters answered; 2 needed"), "{error}");
    assert!(error.message().contains("in doubt"), "{error}");
}

#[test]
fn strangers_and_the_silent_are_named() {
    let fake = Fake::new("VVV");
    fake.fault(1, Fault::Blank);
    fake.fault(2, Fault::Closes);
    fake.fault(3, Fault::Babbles);
    let error = failed(&connector(&fake.addresses), LONG);
    let text = error.message();
    assert!(!text.contains("voters answered"), "{text}");
    assert!(
        text.contains(&format!("{}: knows neither leader nor members", fake.address(1))),
        "{text}"
    );
    assert!(text.contains(&format!("{}: the node", fake.address(2))), "{text}");
    // Its words may come before the question or behind it.
    let babbles = |what| text.contains(&format!("{}: {what}", fake.address(3)));
    assert!(
        babbles("this port answers with HTTP") || babbles("the node says what nobody has asked for"),
        "{text}"
    );
}

#[test]
fn without_a_leader_the_deadline_ends_it() {
    for (millis, hangs) in [(0, false), (1, false), (150, false), (150, true), (700, true)] {
        let fake = Fake::new("V");
        fake.fault(1, if hangs { Fault::Hangs } else { Fault::Ignorant });
        let error = failed(&connector(&fake.addresses), millis);
        assert!(error.message().contains(fake.address(1)), "{error}");
    }
}

#[test]
fn more_addresses_than_are_asked_at_a_time() {
    let fake = Fake::new("V");
    let mut addresses: Vec<String> = (0..3 * limits::PROBES).map(|_| nobody()).collect();
    addresses.push(fake.address(1).to_owned());
    assert_eq!(found(&connector(&addresses), soon()), fake.address(1));
    fake.world().leader = 0;
    let error = failed(&connector(&addresses), LONG);
    assert_eq!(error.message().matches(": connecting to").count(), 3 * limits::PROBES);
}

/// While there is no leader, the pause between requests to a node grows from 10 ms to 250 ms. Each node therefore gets about 35
/// requests in four seconds, or fewer on an overloaded machine.
#[test]
fn nodes_without_a_leader_are_left_alone_ever_longer() {
    let fake = Fake::new("VVV");
    fake.world().leader = 0;
    let deadline = Instant::now() + Duration::from_millis(LONG);
    connector(&fake.addresses).leader(deadline).err().unwrap();
    for (id, asked) in &fake.world().asked {
        assert!((3..100).contains(asked), "node {id} was asked {asked} times");
    }
    assert_eq!(fake.world().asked.len(), 3);
}

/// A local node that forwards to a node of the fake cluster.
struct Here {
    address: String,
    peers: Vec<Address>,
    members: Vec<Address>,
    foreign: Option<String>,
    closed: bool,
}

impl Local for Here {
    fn address(&self) -> &str {
        &self.address
    }

    fn dial(&self) -> Result<Stream> {
        if self.closed {
            return Err(Error::new(Kind::Shutdown, "the listener is closed"));
        }
        Stream::connect(&Address::parse_peer(&self.address, "address")?, None, soon())
    }

    fn peers(&self) -> Vec<Address> {
        self.peers.clone()
    }

    fn members(&self) -> Vec<Address> {
        self.members.clone()
    }

    fn is_other_cluster(&self, address: &str) -> bool {
        self.foreign.as_deref() == Some(address)
    }

    fn cluster_id(&self) -> Option<crate::client::ClusterId> {
        None
    }

    fn read_index(&self) -> Option<Arc<ReadIndex>> {
        None
    }
}

/// Creates a connector that has no address list and uses the fake node `id` as its local node. That node knows all other members.
/// If `closed` is true, connecting to it fails.
fn at(fake: &Fake, id: u64, closed: bool) -> Connector {
    knowing(fake, id, &fake.addresses, None, closed)
}

/// Creates a connector whose local node is the fake node `id`. That node's member list is `members`, and it believes that the
/// node with id `foreign` belongs to another cluster. If `closed` is true, connecting to the local node fails.
fn knowing(fake: &Fake, id: u64, members: &[String], foreign: Option<u64>, closed: bool) -> Connector {
    let here = Here {
        address: fake.address(id).to_owned(),
        peers: parsed(&fake.addresses),
        members: parsed(members)
            .into_iter()
            .filter(|member| member.to_string() != fake.address(id))
            .collect(),
        foreign: foreign.map(|id| fake.address(id).to_owned()),
        closed,
    };
    Connector::new(Some(Arc::new(here)), Vec::new())
}

#[test]
fn the_node_of_this_process_is_asked_before_all_others() {
    let fake = Fake::new("VVVV");
    let mut connector = at(&fake, 2, false);
    connector.patience.alone = NEVER;
    assert_eq!(found(&connector, soon()), fake.address(1));
    let were_asked = [1, 2, 3, 4].map(|id| fake.world().asked(id) > 0);
    assert_eq!(were_asked, [true, true, false, false]);
}

/// A member has lost its data and now leads a new cluster. The connector does not accept it as the leader.
#[test]
fn a_leader_of_another_cluster_is_none() {
    let fake = Fake::new("VVV");
    fake.fault(1, Fault::Elsewhere);
    let error = failed(&at(&fake, 2, false), LONG);
    let reason = format!(
        "{}: leads a cluster to which {} does not belong",
        fake.address(1),
        fake.address(2)
    );
    assert!(error.message().contains(&reason), "{error}");
    fake.world().asked.clear();
    thread::scope(|scope| {
        let search = scope.spawn(|| found(&at(&fake, 2, false), soon()));
        fake.until(|world| world.asked(1) > 1 && world.asked(2) > 1);
        fake.world().leader = 3;
        assert_eq!(search.join().unwrap(), fake.address(3));
    });
}

/// The local node has lost its data and created a new cluster. The connector rejects the leader of the old cluster, even though
/// that leader still lists the node as a member.
#[test]
fn a_leader_of_the_cluster_before_is_none() {
    let fake = Fake::new("VVV");
    let newer = [fake.address(2).to_owned(), nobody()];
    let refused = |members: &[String], foreign: Option<u64>| {
        let connector = knowing(&fake, 2, members, foreign, false);
        let error = failed(&connector, LONG);
        assert!(error.message().contains("does not belong"), "{error}");
    };
    refused(&newer, None);
    let shares_one = [fake.address(2).to_owned(), fake.address(3).to_owned(), nobody()];
    assert_eq!(
        found(&knowing(&fake, 2, &shares_one, None, false), soon()),
        fake.address(1)
    );
    // Two lost everything, and that one lists both.
    refused(&shares_one, Some(1));
}

#[test]
fn the_members_that_it_knows_are_asked_too() {
    let fake = Fake::new("VVV");
    fake.fault(2, Fault::Hangs);
    assert_eq!(found(&at(&fake, 2, false), soon()), fake.address(1));
}

#[test]
fn a_node_of_this_process_that_stops_ends_the_search() {
    let fake = Fake::new("VV");
    fake.world().leader = 0;
    let began = Instant::now();
    let error = at(&fake, 2, true).leader(soon()).err().unwrap();
    assert_eq!(error.kind(), Kind::Shutdown, "{error}");
    assert!(began.elapsed() < Duration::from_secs(10));
}

#[test]
fn a_replaced_leader_gives_no_member_list() {
    let fake = Fake::new("VVP");
    let since = |term| connector(&fake.addresses).members_since(term, soon());
    assert_eq!(since(5).unwrap().len(), 3, "go-dqlite reports no term");
    fake.world().term = Some(4);
    assert_eq!(since(4).unwrap().len(), 3);
    assert_eq!(since(5).unwrap_err().kind(), Kind::NoLeader);
}
