//! Finds the certificates of members and their clients that expire soon.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::survey::Member;

const DAY: u64 = 86_400;
pub const EXPIRY_REMEDY: &str = "Replace its certificate; `dqlitepy certs` issues one. That needs no restart.";

/// Returns whether each has expired, and a text that follows "the certificate of".
pub fn expiring(members: &[Member]) -> BTreeSet<(bool, String)> {
    let describe = |owner: &str, expiry| describe(owner, expiry, 30);
    let mut found = BTreeSet::new();
    for (member, answer) in members.iter().filter_map(|it| Some((it, it.answer.as_ref()?))) {
        found.extend(answer.certificate_expiry.and_then(|at| describe(&member.address, at)));
        let client = answer.client_certificate.as_ref();
        found.extend(client.and_then(|it| describe(&format!("the client {}", it.name), it.expiry)));
    }
    found
}

/// Returns whether `owner` has expired, and a text that says when. Returns None if more than `most_days` are left.
pub(super) fn describe(owner: &str, expiry: u64, most_days: u64) -> Option<(bool, String)> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    match expiry.saturating_sub(now).div_ceil(DAY) {
        0 => Some((true, format!("{owner} has expired"))),
        1 => Some((false, format!("{owner} expires within a day"))),
        days => (days <= most_days).then(|| (false, format!("{owner} expires in {days} days"))),
    }
}
