//! Lists the requests that each kind of certificate allows. Request types not listed here need a cluster member's certificate.

use crate::tls::Rights;
use crate::wire::{Header, Refused};

/// The error code SQLITE_AUTH.
pub(super) const NOT_AUTHORISED: u64 = 23;

/// Returns the minimum rights needed to send a request of this type.
fn needed(kind: u8) -> Rights {
    match kind {
        // LEADER, CLIENT, DUMP, CLUSTER, DESCRIBE, STATUS, STORE, INDEX, and reading pages.
        0 | 1 | 15 | 16 | 18 | 200 | 224 | 202 | 204 | 205 | 210 | 211 | 215 => Rights::Reader,
        // CHANGES and FOOTPRINT.
        217 | 218 => Rights::Reader,
        // OPEN and statements. SQLite refuses a reader's writes (vendor/glue/connections/restricted_clients.c).
        3..=10 => Rights::Reader,
        // WRITER and OUTCOME, which a session also sends around a write that is refused.
        208 | 209 => Rights::Reader,
        // Writing pages.
        206 | 207 | 212..=214 => Rights::Client,
        // REPORT, which attached processes send. A client can add any statement to the totals anyway, by running it.
        219 => Rights::Client,
        // ADD, ASSIGN, REMOVE, TRANSFER, WEIGHT, and JOIN, which tells a node that it was added.
        12 | 13 | 14 | 17 | 19 | 201 => Rights::Administrator,
        _ => Rights::Member,
    }
}

/// Fails if a peer with these rights may not send the request with this header.
pub(super) fn check_request(rights: Rights, header: Header) -> Result<(), Refused> {
    if rights >= needed(header.kind) {
        return Ok(());
    }
    let allowed = match rights {
        Rights::Reader => "to read databases",
        Rights::Client => "to read and to write databases",
        Rights::Administrator | Rights::Member => "to administer the cluster",
    };
    let wanted = match needed(header.kind) {
        Rights::Client => "to write to them",
        needed if needed == Rights::Administrator || header.administers() => "to change the cluster",
        _ => "to act as a member",
    };
    Err(Refused {
        code: NOT_AUTHORISED,
        message: format!("the certificate of this client allows {allowed}, not {wanted}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests that need a cluster member's certificate are exactly CONNECT, PULSE, SESSIONS, STOP, PROGRESS, REPLICA and
    /// METRICS. Requests that change the membership need an administrator's certificate.
    #[test]
    fn the_list_agrees_with_the_table_of_requests() {
        for kind in 0..=u8::MAX {
            let header = Header::parse(&[1, 0, 0, 0, kind, 0, 0, 0]);
            if header.check_request().is_ok() {
                let is_for_members = matches!(kind, 11 | 203 | 220..=223 | 225);
                assert_eq!(needed(kind) == Rights::Member, is_for_members, "request {kind}");
                assert!(!header.administers() || needed(kind) == Rights::Administrator);
            }
        }
        assert_eq!(needed(u8::MAX), Rights::Member);
    }
}
