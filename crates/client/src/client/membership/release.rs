//! Detects members that run go-dqlite, whose SQLite may have other results (see `db::outdated_indexes`).

use std::time::{Duration, Instant};

use crate::client::connection::queries::members;
use crate::client::leader::connector::Connector;
use crate::error::Result;

/// The timeout for connecting to a member and getting its profile.
const ANSWER: Duration = Duration::from_secs(1);

/// Returns true if any member runs go-dqlite. Fails if a member does not answer, because its software is then unknown, or if it runs
/// an incompatible release.
pub fn has_go_dqlite_member(connector: &Connector, deadline: Instant) -> Result<bool> {
    let (mut leader, _) = connector.leader(deadline)?;
    for member in members(&mut leader, deadline)? {
        let deadline = deadline.min(Instant::now() + ANSWER);
        let (_, node) = connector.dial_member(&member.address, deadline)?;
        if node.profile.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::fake::{Fake, Fault, connector, soon};

    #[test]
    fn only_members_without_a_profile_run_go_dqlite() {
        let fake = Fake::new("VVV");
        let asked = |deadline| has_go_dqlite_member(&connector(&fake.addresses), deadline);
        assert!(asked(soon()).unwrap());
        fake.world().term = Some(1);
        assert!(!asked(soon()).unwrap());
        fake.fault(1, Fault::Closes);
        assert!(
            asked(Instant::now() + ANSWER).is_err(),
            "a member that is away may have any release"
        );
    }
}
