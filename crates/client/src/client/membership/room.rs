//! Asks the members how much more data they can take.

use std::time::Instant;

use crate::client::connection::queries::members;
use crate::client::leader::connector::Connector;
use crate::error::Result;
use crate::limits;
use crate::pages::Room;
use crate::wire::{Request, Response, Role};

/// Returns how much more data the cluster can store. The sizes are the smallest among the members that have a copy of
/// the data. `Room::takes_large` comes from the leader.
///
/// A member counts as having unlimited room if it does not answer. So does a member that runs go-dqlite,
/// because it cannot report its room.
pub fn room(connector: &Connector, deadline: Instant) -> Result<Room> {
    let (mut conn, leader) = connector.leader(deadline)?;
    let mut least = Room::UNLIMITED;
    for member in members(&mut conn, deadline)? {
        let deadline = deadline.min(Instant::now() + limits::PROBE);
        let conn = (member.role != Role::Spare).then(|| connector.dial_member(&member.address, deadline));
        // Old versions of dqlite do not answer an unknown request at all.
        if let Some(Ok((mut conn, _))) = conn
            && let Ok(Response::Store(report)) = conn.call(&Request::Store, deadline)
        {
            least.growth = least.growth.min(report.room.growth);
            least.transaction = least.transaction.min(report.room.transaction);
            if member.address == leader {
                least.takes_large = report.room.takes_large;
            }
        }
    }
    Ok(least)
}
