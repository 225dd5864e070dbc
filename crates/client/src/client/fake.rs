//! Simulates a cluster for tests: small servers share one list of members, and each can be given a fault.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::{Connector, Member};
pub(super) use crate::fake_replies::{failure, message, number, text};
use crate::net::Address;
pub(super) use crate::testing::soon;
use crate::wire::{Header, Profile, Request, Role};

pub(super) struct Fake {
    pub(super) addresses: Vec<String>,
    world: Arc<Mutex<World>>,
}

/// The shared state of the fake cluster, and each node's faults.
#[derive(Default)]
pub(super) struct World {
    pub(super) members: Vec<Member>,
    /// The leader's id, or 0 for none.
    pub(super) leader: u64,
    /// The term that all nodes report. With None they have neither a status nor a cluster id, as under go-dqlite.
    pub(super) term: Option<u64>,
    pub(super) faults: HashMap<u64, Fault>,
    /// The outdated member list that a node reports instead of `members`, by node id.
    pub(super) outdated: HashMap<u64, Vec<Member>>,
    /// A log of the membership change requests, such as `ASSIGN 2 0` (request, node id, role code).
    pub(super) log: Vec<String>,
    /// The number of upcoming membership change requests that the fake cluster applies without sending a response.
    pub(super) lose_answers: u32,
    /// Whether the cluster also loses its leader when an answer is lost.
    pub(super) lose_leader: bool,
    /// The number of upcoming membership change requests that the fake leader refuses with SQLITE_BUSY.
    pub(super) busy: u32,
    /// Nodes for which role changes and leadership transfers never succeed.
    pub(super) stubborn: Vec<u64>,
    /// The ids of nodes for which an ASSIGN request loses a simulated race. The node gets the role, but the request is refused,
    /// as if another client had assigned that role first.
    pub(super) quick: Vec<u64>,
    pub(super) domains: HashMap<u64, u64>,
    pub(super) weights: HashMap<u64, u64>,
    /// The number of LEADER requests that each node has received, even while it hangs.
    pub(super) asked: HashMap<u64, u32>,
    /// The commit index that the leader returns for INDEX requests. With None, it rejects INDEX as an unknown request.
    pub(super) committed: Option<u64>,
    /// The number of INDEX requests that were answered with a commit index.
    pub(super) questions: u32,
    /// How long, in ms, the last of those INDEX requests asked to be notified of commits.
    pub(super) listen_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Accepts connections and never answers.
    Hangs,
    /// Never answers ASSIGN, like a leader waiting for a slow member to catch up.
    PromotesSlowly,
    /// Closes every connection at once.
    Closes,
    /// Reports this node id as the leader, regardless of the real one.
    Names(u64),
    /// Knows no leader.
    Ignorant,
    /// Belongs to no cluster: it reports no leader and no members.
    Blank,
    /// Reports the member list of another cluster, as if the node had lost its data and created a new cluster.
    Elsewhere,
    /// Answers with bytes that are no valid response.
    Babbles,
    /// Runs a release that is too old.
    Old,
}

/// Returns a unique address that refuses connections. Its socket stays bound, so that nothing else can listen there.
pub(super) fn nobody() -> String {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let any: std::net::SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&any.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap().to_string();
    std::mem::forget(socket);
    address
}

pub(super) fn connector(addresses: &[String]) -> Connector {
    Connector::new(None, parsed(addresses))
}

pub(super) fn parsed(addresses: &[String]) -> Vec<Address> {
    addresses
        .iter()
        .map(|address| Address::parse_peer(address, "address").unwrap())
        .collect()
}

impl Fake {
    /// Creates nodes 1, 2, ... with one letter of `roles` each: V (voter), S (stand-by, a non-voting replica) or P (spare, a
    /// member without data). Node 1 is the leader.
    pub(super) fn new(roles: &str) -> Self {
        let listeners: Vec<TcpListener> = roles
            .chars()
            .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
            .collect();
        let addresses: Vec<String> = listeners
            .iter()
            .map(|listener| listener.local_addr().unwrap().to_string())
            .collect();
        let member = |(index, letter): (usize, char)| Member {
            id: index as u64 + 1,
            address: addresses[index].clone(),
            role: match letter {
                'V' => Role::Voter,
                'S' => Role::StandBy,
                _ => Role::Spare,
            },
        };
        let world = Arc::new(Mutex::new(World {
            members: roles.chars().enumerate().map(member).collect(),
            leader: 1,
            ..World::default()
        }));
        for (index, listener) in listeners.into_iter().enumerate() {
            let world = Arc::clone(&world);
            thread::spawn(move || {
                for stream in listener.incoming() {
                    let world = Arc::clone(&world);
                    thread::spawn(move || serve(index as u64 + 1, stream.unwrap(), &world));
                }
            });
        }
        Self { addresses, world }
    }

    pub(super) fn world(&self) -> parking_lot::MutexGuard<'_, World> {
        self.world.lock()
    }

    /// Waits until `reached` returns true for the cluster's state.
    pub(super) fn until(&self, reached: impl Fn(&World) -> bool) {
        let deadline = soon();
        while !reached(&self.world()) {
            assert!(Instant::now() < deadline, "asked were {:?}", self.world().asked);
            thread::sleep(Duration::from_millis(1));
        }
    }

    pub(super) fn fault(&self, id: u64, fault: Fault) {
        self.world().faults.insert(id, fault);
    }

    pub(super) fn address(&self, id: u64) -> &str {
        &self.addresses[id as usize - 1]
    }

    /// Returns the current members' roles, one letter each, as in `new`.
    pub(super) fn roles(&self) -> String {
        let letter = |member: &Member| match member.role {
            Role::Voter => 'V',
            Role::StandBy => 'S',
            Role::Spare => 'P',
        };
        self.world().members.iter().map(letter).collect()
    }

    pub(super) fn log(&self) -> Vec<String> {
        std::mem::take(&mut self.world().log)
    }
}

fn serve(me: u64, mut stream: TcpStream, world: &Mutex<World>) {
    let fault = world.lock().faults.get(&me).copied();
    match fault {
        Some(Fault::Closes) => return,
        Some(Fault::Babbles) => drop(stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")),
        _ => {}
    }
    let mut word = [0; 8];
    let _ = stream.read_exact(&mut word);
    while stream.read_exact(&mut word).is_ok() {
        let header = Header::parse(&word);
        let mut body = vec![0; header.body_len() as usize];
        stream.read_exact(&mut body).unwrap();
        let request = Request::decode(header, &body).unwrap();
        let answer = {
            let mut world = world.lock();
            world.note(me, &request);
            let hangs = matches!(
                (world.faults.get(&me), &request),
                (Some(Fault::Hangs), _) | (Some(Fault::PromotesSlowly), Request::Assign { .. })
            );
            if hangs {
                Some(Vec::new())
            } else {
                world.answer(me, &request)
            }
        };
        match answer {
            Some(bytes) => drop(stream.write_all(&bytes)),
            None => return,
        }
    }
}

impl World {
    fn note(&mut self, me: u64, request: &Request<'_>) {
        if matches!(request, Request::Leader) {
            *self.asked.entry(me).or_default() += 1;
        }
    }

    /// Returns the number of LEADER requests that the node has received.
    pub(super) fn asked(&self, id: u64) -> u32 {
        self.asked.get(&id).copied().unwrap_or(0)
    }

    fn answer(&mut self, me: u64, request: &Request<'_>) -> Option<Vec<u8>> {
        let fault = self.faults.get(&me).copied();
        Some(match *request {
            Request::Leader => {
                let votes = self.member(me).is_some_and(|member| member.role == Role::Voter);
                let id = match fault {
                    Some(Fault::Names(id)) => id,
                    Some(Fault::Ignorant | Fault::Blank) => 0,
                    _ if votes => self.leader,
                    _ => 0,
                };
                let address = self.member(id).map_or(String::new(), |leader| leader.address.clone());
                message(1, |out| {
                    number(id, out);
                    text(&address, out);
                    if fault == Some(Fault::Old) {
                        // A profile without flags, expiry and identity.
                        out.extend([0; 24]);
                    } else if self.term.is_some() {
                        let identity = "0123456789abcdef".repeat(2);
                        Profile {
                            identity,
                            ..Profile::default()
                        }
                        .encode(out);
                    }
                })
            }
            Request::Cluster { .. } => message(3, |out| match fault {
                Some(Fault::Blank) => number(0, out),
                Some(Fault::Elsewhere) => {
                    let founder = self.members.iter().filter(|member| member.id == me);
                    nodes(&founder.chain([&stranger()]).collect::<Vec<_>>(), out);
                }
                _ => {
                    let list = self.outdated.get(&me).unwrap_or(&self.members);
                    nodes(&list.iter().collect::<Vec<_>>(), out);
                }
            }),
            Request::Describe { .. } => message(10, |out| {
                number(self.domains.get(&me).copied().unwrap_or(0), out);
                number(self.weights.get(&me).copied().unwrap_or(0), out);
            }),
            Request::Weight { weight } => {
                self.weights.insert(me, weight);
                empty()
            }
            Request::Status if self.term.is_some() => message(200, |out| {
                for field in [me, self.leader, self.term.unwrap_or(0), 0, 0] {
                    number(field, out);
                }
                text(env!("CARGO_PKG_VERSION"), out);
                number(0, out);
            }),
            Request::Index { .. } if me != self.leader => failure(10250, "not leader"),
            Request::Index { listen_ms, .. } if self.committed.is_some() => {
                self.questions += 1;
                self.listen_ms = listen_ms;
                message(202, |out| number(self.committed.unwrap_or(0), out))
            }
            // As a node of go-dqlite.
            Request::Status | Request::Index { .. } => failure(1005, "unrecognized request type"),
            _ => return self.change(me, request),
        })
    }

    fn change(&mut self, me: u64, request: &Request<'_>) -> Option<Vec<u8>> {
        if me != self.leader {
            return Some(failure(10250, "not leader"));
        }
        if self.busy > 0 {
            self.busy -= 1;
            return Some(failure(5, "a configuration change is already in progress"));
        }
        let refused = self.apply(request);
        if self.lose_answers > 0 {
            self.lose_answers -= 1;
            if self.lose_leader {
                self.leader = 0;
            }
            return None;
        }
        Some(refused.map_or_else(empty, |why| failure(1, why)))
    }

    /// Applies a membership change. If the change is refused, returns the error message that dqlite would send.
    fn apply(&mut self, request: &Request<'_>) -> Option<&'static str> {
        match *request {
            Request::Add { id, address } => {
                let address = String::from_utf8(address.to_vec()).unwrap();
                self.log.push(format!("ADD {id}"));
                if self.members.iter().any(|member| member.id == id) {
                    return Some("server ID already in use");
                }
                self.members.push(Member {
                    id,
                    address,
                    role: Role::Spare,
                });
            }
            Request::Assign { id, role } => {
                self.log.push(format!("ASSIGN {id} {role}"));
                let role = Role::try_from(role).unwrap();
                if self.stubborn.contains(&id) {
                    return Some("no connection to remote server available");
                }
                match self.members.iter_mut().find(|member| member.id == id) {
                    Some(member) if self.quick.contains(&id) => {
                        member.role = role;
                        return Some("server role is not valid");
                    }
                    Some(member) if member.role != role => member.role = role,
                    _ => return Some("server role is not valid"),
                }
            }
            Request::Remove { id } => {
                self.log.push(format!("REMOVE {id}"));
                if self.member(id).is_none() {
                    return Some("server ID is not valid");
                }
                self.members.retain(|member| member.id != id);
            }
            Request::Transfer { id } => {
                self.log.push(format!("TRANSFER {id}"));
                if self.stubborn.contains(&id) {
                    return Some("leadership transfer failed");
                }
                self.leader = id;
            }
            _ => return Some("what?"),
        }
        None
    }

    fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

fn stranger() -> Member {
    Member {
        id: 77,
        address: "10.9.9.9:9001".to_owned(),
        role: Role::Voter,
    }
}

fn nodes(list: &[&Member], out: &mut Vec<u8>) {
    number(list.len() as u64, out);
    for member in list {
        number(member.id, out);
        text(&member.address, out);
        number(member.role.into(), out);
    }
}

fn empty() -> Vec<u8> {
    message(8, |out| number(0, out))
}
