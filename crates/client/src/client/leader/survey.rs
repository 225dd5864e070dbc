//! Asks several nodes at once which cluster they belong to.

use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Weak};
use std::time::Instant;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::client::connection::interrupt::Wake;
use crate::client::connection::queries::{Member, members};
use crate::client::connection::queries::{text, unexpected};
use crate::client::connection::{Broken, Conn};
use crate::client::leader::dialer::Dialer;
use crate::error::{Error, Kind, Result};
use crate::sys;
use crate::wire::{Profile, Response};

/// A node's answer to a LEADER request: who leads, and what the node reports about itself and its cluster.
#[derive(Clone, Debug)]
pub struct Introduction {
    /// The leader's address, if the node knows one.
    pub leader: Option<String>,
    /// The node's description of itself. None if the node sends none, as with go-dqlite and some builds of libdqlitepy 0.2.
    pub profile: Option<Profile>,
    pub identity: Option<Identity>,
}

impl Introduction {
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.as_ref().map(|identity| identity.id)
    }

    /// Returns true if the node has no data and knows no other member. Only such a node may abandon its own one-member cluster to
    /// join another cluster.
    pub fn is_empty(&self) -> bool {
        self.profile.as_ref().is_some_and(|profile| profile.is_empty)
    }
}

/// Asks the connected node for the leader and for its description of itself (`Profile`).
pub fn introduce(conn: &mut Conn, deadline: Instant) -> Result<Introduction> {
    let leader = match conn.ask_for_profile(deadline).map_err(Broken::into_error)? {
        Response::Node { id, address } => Some(text(address)?).filter(|address| id != 0 && !address.is_empty()),
        other => return Err(unexpected("LEADER", &other)),
    };
    let profile = conn.read_profile().map_err(Broken::into_error)?;
    Ok(Introduction {
        leader,
        identity: profile.as_ref().and_then(|profile| Identity::parse(&profile.identity)),
        profile,
    })
}

/// What one node says about its cluster.
#[derive(Clone, Debug)]
pub struct Report {
    pub address: String,
    pub node: Introduction,
    pub members: Vec<Member>,
}

impl Report {
    pub fn leads(&self) -> bool {
        self.node.leader.as_ref() == Some(&self.address)
    }

    pub fn lists(&self, address: &str) -> bool {
        self.members.iter().any(|member| member.address == address)
    }
}

#[derive(Default)]
pub struct Survey {
    pub reports: Vec<Report>,
    /// The addresses that have not answered, with the reasons.
    pub silent: Vec<(String, Error)>,
}

/// A message to the surveying thread: one node's address and result, or None to signal that the caller was interrupted.
type Reply = Option<(String, Result<Report>)>;

pub(crate) fn survey(
    dialer: &Dialer,
    addresses: &[String],
    deadline: Instant,
    enough: impl Fn(&[Report]) -> bool,
) -> Result<Survey> {
    let (reply, replies) = mpsc::channel::<Reply>();
    let waits = Arc::new(());
    dialer
        .call()
        .watch(Box::new(SurveyWaker(Arc::downgrade(&waits), reply.clone())))?;
    for address in addresses {
        let (dialer, asked, answer) = (dialer.clone(), address.clone(), reply.clone());
        let started = sys::spawn("dqlite-probe", move || {
            let report = report(&dialer, &asked, deadline);
            // Nobody may be listening any more.
            let _ = answer.send(Some((asked, report)));
        });
        if let Err(error) = started {
            let error = Error::internal(format!("no thread to ask on: {error}"));
            let _ = reply.send(Some((address.clone(), Err(error))));
        }
    }
    let (mut found, mut awaited) = (Survey::default(), addresses.to_vec());
    while !awaited.is_empty() && !enough(&found.reports) {
        let Ok(Some((address, report))) = replies.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        else {
            break;
        };
        awaited.retain(|other| *other != address);
        match report {
            Ok(report) => found.reports.push(report),
            Err(error) => found.silent.push((address, error)),
        }
    }
    dialer.call().check()?;
    let late = |address| (address, Error::new(Kind::Timeout, "no answer in time"));
    found.silent.extend(awaited.into_iter().map(late));
    Ok(found)
}

fn report(dialer: &Dialer, address: &str, deadline: Instant) -> Result<Report> {
    let mut conn = dialer.dial(address, deadline)?;
    dialer.call().watch(Box::new(conn.waker()))?;
    Ok(Report {
        address: address.to_owned(),
        node: introduce(&mut conn, deadline)?,
        members: members(&mut conn, deadline)?,
    })
}

/// Wakes a caller that has asked several nodes in parallel about their cluster (a *survey*) and is waiting for their replies.
struct SurveyWaker(Weak<()>, Sender<Reply>);

impl Wake for SurveyWaker {
    fn wake(&self) {
        // The survey may be over.
        let _ = self.1.send(None);
    }

    fn is_alive(&self) -> bool {
        self.0.strong_count() > 0
    }
}
