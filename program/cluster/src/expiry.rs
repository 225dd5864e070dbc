//! Finds the certificates of members and their clients that expire soon.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use super::survey::Member;

const DAY: u64 = 86_400;
pub const EXPIRY_REMEDY: &str = "Replace its certificate; `dqlitepy certs` issues one. That needs no restart.";

/// Returns whether each has expired, and a text that follows "the certificate of". Leaves out those of `ending`.
pub fn expiring(members: &[Member]) -> BTreeSet<(bool, String)> {
    let describe = |owner: &str, expiry| describe(owner, expiry, 30);
    let mut found = BTreeSet::new();
    for (member, answer) in members.iter().filter_map(|it| Some((it, it.answer.as_ref()?))) {
        let own = expiry_of(member).filter(|_| ending(member).is_none());
        found.extend(own.and_then(|at| describe(&member.address, at)));
        let client = answer.client_certificate.as_ref();
        found.extend(client.and_then(|it| describe(&format!("the client {}", it.name), it.expiry)));
    }
    found
}

/// Returns such a text if a member's certificate is in its last week or the last tenth of its life, whichever is shorter. If the
/// member does not report that life, its certificate counts only once it has expired.
pub(super) fn ending(member: &Member) -> Option<String> {
    let end = expiry_of(member)?;
    let start = member.setup().and_then(|it| it.valid_from).unwrap_or(end);
    let margin = (end.saturating_sub(start) / 10).min(7 * DAY);
    let (_, text) = describe(&member.address, end, u64::MAX)?;
    (now() >= end - margin).then_some(text)
}

fn expiry_of(member: &Member) -> Option<u64> {
    let of_chain = member.setup().and_then(|it| it.valid_until);
    of_chain.or(member.answer.as_ref()?.certificate_expiry)
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns whether `owner` has expired, and a text that says when. Returns None if more than `most_days` are left.
pub(super) fn describe(owner: &str, expiry: u64, most_days: u64) -> Option<(bool, String)> {
    match expiry.saturating_sub(now()).div_ceil(DAY) {
        0 => Some((true, format!("{owner} has expired"))),
        1 => Some((false, format!("{owner} expires within a day"))),
        days => (days <= most_days).then(|| (false, format!("{owner} expires in {days} days"))),
    }
}
