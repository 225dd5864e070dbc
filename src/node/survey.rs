//! Asks other hosts which cluster they belong to (a *survey*), and turns their answers into the facts of `belonging`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::belonging::{Answer, Bootstrap, Host, Id, Member, Own, Seen, Stage};
use crate::client::{self, Client, ClusterId, Connector, Report, Role, Survey, WakeSlot, proven_successor};
use crate::error::{Error, Kind, Result};
use crate::net::{Address, is_tls_mismatch};
use crate::node::config::Config;
use crate::tls::Tls;
use crate::wire::{Request, Response};

/// The timeout of a survey that can do without an answer. A frozen host delays a member's start by this time.
pub(super) const BRIEF: Duration = Duration::from_millis(600);
/// The timeout of a running node's questions, and of those that follow from an answer.
pub(super) const USUAL: Duration = Duration::from_secs(1);
/// The timeout of a start that cannot continue without the answers.
pub(super) const PATIENT: Duration = Duration::from_secs(2);

/// The code with which a node refuses all requests while it waits to found a cluster: SQLITE_IOERR with a subcode of ours.
pub(super) const FOUNDS: u64 = 10 | (120 << 8);

/// Returns what a node's settings say about it.
pub(super) fn own(config: &Config, address: &str, stage: Stage) -> Own {
    Own {
        address: address.to_owned(),
        list: config.cluster.iter().map(ToString::to_string).collect(),
        bootstrap: match (config.options.bootstrap, config.options.cluster_id) {
            (Bootstrap::Unanimous, Some(_)) => Bootstrap::Never,
            (mode, _) => mode,
        },
        stage,
    }
}

pub(super) fn member(member: &client::Member) -> Member {
    Member {
        id: member.id,
        address: member.address.clone(),
        votes: member.role == Role::Voter,
    }
}

#[derive(Clone)]
pub(crate) struct Surveyor {
    tls: Option<Arc<Tls>>,
    call: Arc<WakeSlot>,
    id: Option<ClusterId>,
    withdrawn: Vec<String>,
}

/// The result of a survey.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) hosts: Vec<Host>,
    /// The complete answers and errors from which `hosts` was derived.
    pub(super) survey: Survey,
    /// The addresses and ids of the successors among them.
    pub(super) successors: Vec<(String, ClusterId)>,
}

impl Findings {
    pub(super) fn report(&self, address: &str) -> Option<&Report> {
        self.survey.reports.iter().find(|it| it.address == address)
    }

    pub(super) fn why_silent(&self, address: &str) -> Option<&Error> {
        self.survey.silent.iter().find(|it| it.0 == address).map(|it| &it.1)
    }
}

impl Surveyor {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            tls: config.tls.clone(),
            call: Arc::default(),
            id: None,
            withdrawn: Vec::new(),
        }
    }

    /// `id` is the node's cluster. The hosts `withdrawn` have told the node that they have stopped for good.
    pub(super) fn of_member(self, id: Option<ClusterId>, withdrawn: Vec<String>) -> Self {
        Self { id, withdrawn, ..self }
    }

    /// Lets an interrupt of `call` end the survey with an error.
    pub(super) fn for_call(self, call: &Arc<WakeSlot>) -> Self {
        let call = Arc::clone(call);
        Self { call, ..self }
    }

    fn connector(&self) -> Connector {
        Connector::new(None, Vec::new())
            .secured(self.tls.clone())
            .for_call(&self.call)
    }

    /// Asks these hosts at once. Blocks until all have answered, `is_enough` is true, or the time is up.
    pub(super) fn ask(
        &self,
        hosts: &[String],
        limit: Duration,
        is_enough: impl Fn(&[Report]) -> bool,
    ) -> Result<Survey> {
        self.connector().survey(hosts, Instant::now() + limit, is_enough)
    }

    /// Asks every host on which the verdict for `own` depends. `limit` is the timeout of the first round.
    pub(super) fn survey(&self, own: &Own, mut limit: Duration) -> Result<Findings> {
        let mut found = Findings::default();
        loop {
            let next = own.next_to_ask(&found.hosts);
            if next.is_empty() {
                return Ok(found);
            }
            let is_enough = |all: &[Report]| own.has_heard_enough(&Vec::from_iter(all.iter().map(|it| self.host(it))));
            let Survey { reports, silent } = self.ask(&next, limit, is_enough)?;
            for report in reports {
                let mut host = self.host(&report);
                if let Seen::Answer(answer) = &mut host.seen
                    && own.needs_list_of(answer)
                {
                    answer.list = self.list_of(&report.address, limit);
                }
                let successor = report.node.cluster_id().filter(|_| host.is_successor);
                found.successors.extend(successor.map(|id| (host.address.clone(), id)));
                found.hosts.push(host);
                found.survey.reports.push(report);
            }
            for (address, why) in silent {
                self.add_silent(own, &mut found, address, why);
            }
            limit = USUAL;
        }
    }

    fn host(&self, report: &Report) -> Host {
        let replaces = |id| {
            report
                .node
                .identity
                .as_ref()
                .is_some_and(|it| it.replaces(id, &report.address))
        };
        Host {
            address: report.address.clone(),
            is_successor: self.id.is_some_and(replaces),
            seen: Seen::Answer(Answer {
                is_new: report.node.profile.as_ref().map(|it| it.is_new),
                is_empty: report.node.is_empty(),
                id: match report.node.cluster_id() {
                    None => Id::None,
                    its if its == self.id => Id::Ours,
                    Some(_) => Id::Other,
                },
                leader: report.node.leader.clone(),
                members: report.members.iter().map(member).collect(),
                list: None,
            }),
        }
    }

    /// A host that refuses the survey may still say that it is about to found a cluster, or prove a recovery.
    fn add_silent(&self, own: &Own, found: &mut Findings, address: String, why: Error) {
        let (seen, successor) = match &own.stage {
            Stage::Empty if why.kind() == Kind::Internal && self.is_founder(&address) => (Seen::Founder, None),
            Stage::Member(it) if it.others.contains(&address) && is_tls_mismatch(&why) => {
                (Seen::Silent, self.proven(&address))
            }
            _ if self.withdrawn.contains(&address) => (Seen::Withdrawn, None),
            _ => (Seen::Silent, None),
        };
        found.hosts.push(Host {
            address: address.clone(),
            seen,
            is_successor: successor.is_some(),
        });
        found.successors.extend(successor.map(|id| (address.clone(), id)));
        found.survey.silent.push((address, why));
    }

    /// Returns the id of the cluster at `address`, if that has a signed proof of its recovery from ours.
    fn proven(&self, address: &str) -> Option<ClusterId> {
        let id = self.id?;
        let identity = proven_successor(address, id, self.tls.as_deref(), Instant::now() + USUAL)?;
        identity.replaces(id, address).then_some(identity.id)
    }

    fn list_of(&self, address: &str, limit: Duration) -> Option<Vec<String>> {
        let client = Client::with(self.connector());
        client.set_timeout(limit.as_millis() as u32);
        let status = client.status(&Address::parse_peer(address, "address").ok()?).ok()?;
        Some(status.setup.unwrap_or_default().cluster)
    }

    /// Returns true if the node at `address` is empty, and waits to found a cluster.
    pub(super) fn is_founder(&self, address: &str) -> bool {
        let deadline = Instant::now() + USUAL;
        self.connector().dial(address, deadline).is_ok_and(|mut conn| {
            matches!(
                conn.call(&Request::Leader, deadline),
                Ok(Response::Failure { code: FOUNDS, .. })
            )
        })
    }
}
