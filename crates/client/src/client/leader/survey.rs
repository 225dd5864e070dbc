//! Asks several nodes at once which cluster they belong to.

use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Weak};
use std::time::Instant;

use crate::client::connection::interrupt::Wake;
use crate::client::connection::queries::{Member, members};
use crate::client::leader::dialer::Dialer;
use crate::client::leader::introduction::{Introduction, introduce};
use crate::error::{Error, Kind, Result};
use crate::sys;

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
