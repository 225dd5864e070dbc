//! Implements the client side of cluster operations other than SQL.
//!
//! The submodules are layered, from top to bottom: `membership`, `leader`, `replica`, `connection`.

mod connection;
#[cfg(test)]
pub(crate) mod fake;
mod leader;
mod membership;
mod replica;

pub use connection::cluster_id::{ClusterId, Identity};
pub use connection::interrupt::{Cancel, Wake, WakeSlot, cancelled, interrupted};
pub use connection::queries::{Member, members, members_of, who_leads};
pub use connection::recovery::proven_successor;
pub use connection::shared_state::{Published, SharedMemory};
pub use connection::stall::{ask_unless_absent, has_other_tls, is_absent, is_stall, is_stalled, stall};
pub use connection::{Body, Broken, Conn, Incoming};
pub use leader::connector::Connector;
pub use leader::dialer::Local;
pub use leader::expected::{Expected, LockFile, Membership};
pub use leader::host_node::Attachment;
pub use leader::inquirer::Opening;
pub use leader::introduction::{Introduction, UPGRADE_ADVICE, introduce};
pub use leader::read_index::feed::{ChangeFeed, Touched};
pub use leader::read_index::{BootClock, ReadIndex};
pub use leader::survey::{Report, Survey};
pub use membership::change::assign;
pub use membership::client::Client;
pub use membership::leader_watch::while_led;
pub use membership::release::has_go_dqlite_member;
pub use membership::role_changes::{adjust_once, give_lead_away, handover, is_adjusted, stand_by};
pub use membership::roles::{Targets, may_change};
pub use membership::room::room;
pub use membership::sessions::{MemberList, Stop, own_followers, own_sessions};
pub use membership::status::{More, committed_index, is_in_doubt, own_databases};
pub use replica::{Change, Changed};

pub use crate::wire::{Role, SessionInfo, Setup, StoreReport};
