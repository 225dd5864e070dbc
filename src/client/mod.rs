//! Talking to a cluster from outside SQL: who leads, who belongs to it, who joins and leaves, who votes.
//!
//! | file | holds |
//! | --- | --- |
//! | `conn` | one connection: a request, its response |
//! | `connector`, `search` | finding the leader, unless whoever asked gives up |
//! | `identity`, `cluster_choice` | a cluster's identity, and whether a leader has the one that the client means |
//! | `survey` | which cluster each of several nodes belongs to |
//! | `wake` | ending the calls of a handle from another thread |
//! | `members` | a client's calls |
//! | `change` | one change of the members, made for certain |
//! | `probe` | who of the members is there |
//! | `release` | whether members still run one of the first builds of 0.2.0 |
//! | `status` | how a single node is |
//! | `replica` | what a node of this process has applied, and which databases that has changed |
//! | `read_index` | how new its copy of the databases is |
//! | `roles` | who should vote and who should stand by: the algorithm alone |
//! | `manage` | roles as a node of this process deals, takes and hands them over |

mod change;
mod cluster_choice;
mod conn;
mod connector;
#[cfg(test)]
pub(crate) mod fake_tests;
mod identity;
mod manage;
mod members;
mod probe;
mod read_index;
mod release;
mod replica;
mod roles;
mod search;
mod status;
mod survey;
mod wake;

pub(crate) use change::assign;
pub(crate) use conn::{Body, Broken, Conn, Incoming};
pub(crate) use connector::{Connector, Local, who_leads};
pub(crate) use identity::{ClusterId, Identity};
pub(crate) use manage::{adjust_once, give_lead_away, handover};
pub(crate) use members::{Client, Member, members};
pub(crate) use read_index::{LatestMoment, Moment, ReadIndex};
pub(crate) use release::has_release_0_2_0;
pub(crate) use replica::{Change, Changed};
pub(crate) use roles::{Targets, may_change};
pub(crate) use status::{More, committed_index, own_databases};
pub(crate) use survey::{Report, Survey};
pub(crate) use wake::{Cancel, Wake, WakeSlot, cancelled, interrupted};

pub(crate) use crate::wire::Role;
