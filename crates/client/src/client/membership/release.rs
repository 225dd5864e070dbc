//! Detects members that run an earlier release, whose SQLite may have other results (see `db::outdated_indexes`).

use std::time::{Duration, Instant};

use crate::client::connection::queries::members;
use crate::client::leader::connector::Connector;
use crate::error::Result;
use crate::wire::{Request, Response};

/// The timeout for connecting to a member and getting its response to a STATUS request.
const ANSWER: Duration = Duration::from_secs(1);

fn numbers(version: &str) -> impl Iterator<Item = u32> {
    version.split('.').take(2).map(|number| number.parse().unwrap_or(0))
}

/// Returns true if any member runs go-dqlite, or a release with a lower major or minor number than `version`. Fails if a member
/// does not answer, because its version is then unknown.
pub fn has_older_member(connector: &Connector, version: &str, deadline: Instant) -> Result<bool> {
    let (mut leader, _) = connector.leader(deadline)?;
    for member in members(&mut leader, deadline)? {
        let deadline = deadline.min(Instant::now() + ANSWER);
        let (mut conn, node) = connector.dial_member(&member.address, deadline)?;
        // dqlite 1.11 would not answer the next request at all.
        if node.profile.is_none() {
            return Ok(true);
        }
        let answer = conn.call(&Request::Status, deadline);
        let answer = answer.map_err(|broken| broken.into_error().at(&member.address))?;
        if !matches!(answer, Response::Status(it) if numbers(&String::from_utf8_lossy(it.version)).ge(numbers(version)))
        {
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
    fn versions_are_compared_as_numbers() {
        assert!(numbers("0.10.0").gt(numbers("0.8.0")) && numbers("0.8.0").eq(numbers("0.8.1")));
    }

    #[test]
    fn members_without_a_version_are_older() {
        let fake = Fake::new("VVV");
        let asked = |deadline| has_older_member(&connector(&fake.addresses), "0.8.0", deadline);
        assert!(asked(soon()).unwrap());
        fake.fault(1, Fault::Closes);
        assert!(
            asked(Instant::now() + ANSWER).is_err(),
            "a member that is away may have any release"
        );
    }
}
