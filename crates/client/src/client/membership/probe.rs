//! Asks all members at once whether they are online, and for their failure domain and weight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::Instant;

use crate::client::connection::queries::Member;
use crate::client::connection::queries::unexpected;
use crate::client::connection::{Broken, Conn};
use crate::client::leader::connector::Connector;
use crate::client::leader::dialer::Dialer;
use crate::client::membership::roles::Peer;
use crate::error::Result;
use crate::limits;
use crate::sys;
use crate::wire::{Request, Response};

/// The maximum number of members that are probed at the same time.
const THREADS: usize = 32;

/// The node settings that the leader considers when it assigns roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    pub failure_domain: u64,
    pub weight: u64,
}

/// Asks the members in parallel for their failure domain and weight, and returns one `Peer` for each. A member that does not
/// answer in time is marked offline, and so is a node of another cluster or of an incompatible release, which must get no role.
/// [protocol 9.3]
pub(crate) fn probe(connector: &Connector, members: &[Member], deadline: Instant) -> Vec<Peer> {
    let deadline = deadline.min(Instant::now() + limits::PROBE);
    let addresses: Arc<[String]> = members.iter().map(|member| member.address.clone()).collect();
    let mut found = vec![None; members.len()];
    let (answer, answers) = mpsc::channel();
    let next = Arc::new(AtomicUsize::new(0));
    for _ in 0..members.len().min(THREADS) {
        let (dialer, addresses) = (connector.dialer(), Arc::clone(&addresses));
        let (next, answer) = (Arc::clone(&next), answer.clone());
        let asker = move || ask_next(&dialer, &addresses, &next, &answer, deadline);
        match members.len() {
            1 => asker(),
            // Without a thread there is one less that asks; without any, nobody is there.
            _ => drop(sys::spawn("dqlite-probe", asker)),
        }
    }
    drop(answer);
    while let Ok((index, metadata)) = answers.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        found[index] = metadata;
    }
    members
        .iter()
        .zip(found)
        .map(|(member, metadata)| peer(member, metadata))
        .collect()
}

type Answer = (usize, Option<Metadata>);

fn ask_next(dialer: &Dialer, addresses: &[String], next: &AtomicUsize, answer: &Sender<Answer>, deadline: Instant) {
    loop {
        let index = next.fetch_add(1, Ordering::Relaxed);
        let Some(address) = addresses.get(index) else {
            return;
        };
        let member = dialer.dial_member(address, deadline);
        let metadata = member.and_then(|(mut conn, _)| describe(&mut conn, deadline));
        if answer.send((index, metadata.ok())).is_err() {
            return;
        }
    }
}

fn peer(member: &Member, metadata: Option<Metadata>) -> Peer {
    Peer {
        id: member.id,
        address: member.address.clone(),
        role: member.role,
        online: metadata.is_some(),
        failure_domain: metadata.map_or(0, |it| it.failure_domain),
        weight: metadata.map_or(0, |it| it.weight),
    }
}

/// Returns the failure domain and the weight of the connected node.
pub(super) fn describe(conn: &mut Conn, deadline: Instant) -> Result<Metadata> {
    let request = Request::Describe { format: 0 };
    match conn.call(&request, deadline).map_err(Broken::into_error)? {
        Response::Metadata { failure_domain, weight } => Ok(Metadata { failure_domain, weight }),
        other => Err(unexpected("DESCRIBE", &other)),
    }
}
