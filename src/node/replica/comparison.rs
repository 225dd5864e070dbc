//! Compares the checksum of this node's databases with the checksums that the other members report. Also records whether each
//! member keeps its databases in memory or in a file.

use std::time::{Duration, Instant};

use super::outvoted::Outvoted;
use super::peers::{Peers, QUICK};
use crate::client::{Member, Role};
use crate::engine::store::Storage;
use crate::store::{Report, report_of};

const EVERY: Duration = Duration::from_secs(5);
/// The interval for asking the other members whether they store their databases in memory or in a file. It applies while this
/// node uses a file and does not know that all other members do too.
const WHILE_SWITCHING: Duration = Duration::from_secs(1);
/// The delay before asking a lagging member for its checksum again. A member lags if it has not yet applied this node's latest
/// database change.
const LAG: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Comparison {
    last: Option<Instant>,
    /// The latest state that the other members have confirmed: a log index, and the combined checksum of the databases at that
    /// index.
    confirmed: (u64, u64),
    allows_large_transactions: bool,
    outvoted: Outvoted,
}

impl Comparison {
    /// Compares the checksum of this node's databases with those of the other members, if a comparison is due. Returns the time
    /// at which the next one is due, or None if there are no other members.
    pub(super) fn run(&mut self, peers: &Peers<'_>, storage: &Storage) -> Option<Instant> {
        let store = &storage.store;
        if !store.has_peers() {
            store.note_comparison(false);
            return self.outvoted.run(peers, storage).then(|| Instant::now() + EVERY);
        }
        let is_switching = store.is_in_files() && store.check_large_transactions().is_err();
        let interval = if is_switching { WHILE_SWITCHING } else { EVERY };
        if self.last.is_none_or(|last| last.elapsed() >= interval) {
            // Any member may come back in the other mode.
            if store.is_in_files() || store.checksum() != self.confirmed {
                self.compare(peers, storage);
            }
            self.outvoted.run(peers, storage);
            self.last = Some(Instant::now());
            let allows = store.check_large_transactions().is_ok();
            if !std::mem::replace(&mut self.allows_large_transactions, allows) && allows {
                peers.tell(format_args!(
                    "every member uses file mode, so transactions may have any size"
                ));
            }
        }
        self.last.map(|last| last + interval)
    }

    fn compare(&mut self, peers: &Peers<'_>, storage: &Storage) {
        let store = &storage.store;
        let own @ (index, checksum) = store.checksum();
        let (mut holders, mut answers, mut is_complete) = (1, Vec::new(), true);
        for member in peers.others() {
            let report = ask(peers, &member, index);
            if let Some((report, _)) = report {
                store.note_mode(member.id, report.is_in_files);
            }
            holders += usize::from(member.role != Role::Spare);
            match report {
                _ if member.role == Role::Spare => {}
                Some((
                    Report {
                        checksum: Some(theirs), ..
                    },
                    _,
                )) => answers.push((theirs, member)),
                Some((_, is_old)) => is_complete &= is_old,
                None => is_complete = false,
            }
        }
        let has_answers = !answers.is_empty();
        answers.retain(|(theirs, _)| *theirs != checksum);
        let Some((_, differing)) = answers.first() else {
            if has_answers || is_complete {
                store.note_comparison(false);
            }
            self.confirmed = if is_complete { own } else { self.confirmed };
            return;
        };
        if store.note_comparison(true) {
            peers.warn(format_args!(
                "its databases differ from those of node {} at {} after log entry {index}. A member that differs from the \
                 majority replaces its databases by itself; without a majority see docs/operating/faults.md",
                differing.id, differing.address
            ));
        }
        let agreeing = |checksum: u64| answers.iter().filter(move |(other, _)| *other == checksum);
        if let Some((right, _)) = answers
            .iter()
            .find(|(theirs, _)| 2 * agreeing(*theirs).count() > holders)
        {
            self.outvoted
                .begin(store, agreeing(*right).map(|(_, member)| member.id).collect());
        }
    }
}

/// Asks a member for its storage mode and its checksum at log index `index`. Returns its report, and whether the member runs
/// older software that does not support this request. Returns None if the member does not answer.
fn ask(peers: &Peers<'_>, member: &Member, index: u64) -> Option<(Report, bool)> {
    let mut link = peers.link(&member.address, QUICK).ok()?;
    let mut report = report_of(&mut link, index);
    if member.role != Role::Spare && report.as_ref().is_ok_and(|report| report.checksum.is_none()) {
        peers.connector.pause(LAG).ok()?;
        report = report_of(&mut link, index);
    }
    let report = report.ok().or(link.is_old.then(Report::default))?;
    Some((report, link.is_old))
}
