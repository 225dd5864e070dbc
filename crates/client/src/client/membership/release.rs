//! Detects members that run one of the first builds of this library's version 0.2.0. Those builds evaluate SQL's LIKE differently
//! (see `db::like_indexes`).

use std::time::{Duration, Instant};

use crate::client::connection::queries::members;
use crate::client::leader::connector::Connector;
use crate::error::Result;
use crate::wire::{Request, Response};

/// The timeout for connecting to a member and getting its response to a STATUS request.
const ANSWER: Duration = Duration::from_secs(1);

/// The prefix of the error message with which the first builds of 0.2.0 reject a STATUS request. Upstream dqlite also rejects it,
/// but with different wording.
const REFUSAL: &[u8] = b"unknown request";

/// Returns true if any member runs one of the first builds of libdqlitepy 0.2.0, which evaluate SQL's LIKE differently. Fails if
/// a member does not answer, because its version is then unknown.
pub fn has_release_0_2_0(connector: &Connector, deadline: Instant) -> Result<bool> {
    let (mut leader, _) = connector.leader(deadline)?;
    for member in members(&mut leader, deadline)? {
        let deadline = deadline.min(Instant::now() + ANSWER);
        let mut conn = connector.dial(&member.address, deadline)?;
        let answer = conn.call(&Request::Status, deadline);
        let answer = answer.map_err(|broken| broken.into_error().at(&member.address))?;
        if matches!(answer, Response::Failure { message, .. } if message.starts_with(REFUSAL)) {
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
    fn members_of_the_old_release_are_found_and_those_of_go_dqlite_are_not() {
        let fake = Fake::new("VVV");
        let asked = || has_release_0_2_0(&connector(&fake.addresses), soon());
        assert!(!asked().unwrap());
        fake.fault(3, Fault::Old);
        assert!(asked().unwrap());
        fake.fault(3, Fault::Closes);
        assert!(asked().is_err(), "a member that is away may have any release");
    }
}
