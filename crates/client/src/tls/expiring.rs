//! Remembers when the certificates of a node's clients expire.

use std::collections::BTreeMap;

use dqlitepy_trust::certificate::Moment;

const DAY: i64 = 24 * 3600;
/// The time before a certificate's expiry at which warnings begin, in seconds.
pub(super) const SOON: i64 = 30 * DAY;
/// The interval between two expiry warnings, in seconds.
pub(super) const WARN_AGAIN: i64 = DAY;
/// A client that has not come back so long after its expiry counts as retired.
const RETIRED: i64 = 7 * DAY;
const MOST_CLIENTS: usize = 256;

/// For each name, the expiry of the certificate that it has presented last, and the time of the last warning.
#[derive(Default)]
pub(super) struct Clients(BTreeMap<String, (Moment, i64)>);

impl Clients {
    pub(super) fn note(&mut self, name: String, expiry: Moment) {
        self.0.entry(name).or_insert((expiry, 0)).0 = expiry;
        if self.0.len() > MOST_CLIENTS
            && let Some((last, _)) = self.0.iter().max_by_key(|(_, (expiry, _))| expiry)
        {
            self.0.remove(&last.clone());
        }
    }

    /// Returns the client whose certificate expires first.
    pub(super) fn first(&self) -> Option<(String, u64)> {
        let (name, (expiry, _)) = self.0.iter().min_by_key(|(_, (expiry, _))| expiry)?;
        Some((name.clone(), u64::try_from(expiry.0).ok()?))
    }

    /// Returns the clients to warn of now.
    pub(super) fn take_due(&mut self, Moment(now): Moment) -> Vec<(String, Moment)> {
        self.0.retain(|_, (expiry, _)| now - expiry.0 < RETIRED);
        let mut due = Vec::new();
        for (name, (expiry, warned_at)) in &mut self.0 {
            if expiry.0 - now <= SOON && now - *warned_at >= WARN_AGAIN {
                *warned_at = now;
                due.push((name.clone(), *expiry));
            }
        }
        due
    }
}
