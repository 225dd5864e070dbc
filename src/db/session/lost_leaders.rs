//! Stops retrying a statement after two leaders have failed while running it, because the statement may be crashing them.

use super::failure;
use crate::error::{Error, Kind, Result};

/// Tracks the leaders that received a statement but were replaced before they answered. Each call has its own instance.
#[derive(Default)]
pub(super) struct LostLeaders {
    /// (Address, term) of the leader that did not answer the last attempt. That leader counts as lost only when a retry finds a
    /// different leader or term, because a missing answer may just mean a broken connection.
    silent: Option<(String, Option<u64>)>,
    first: Option<String>,
}

impl LostLeaders {
    /// Records a failed attempt that will be retried. `term` is None if the leader does not report its term.
    pub(super) fn note(&mut self, error: &Error, address: &str, term: Option<u64>) {
        self.silent = (!failure::is_answer(error)).then(|| (address.to_owned(), term));
    }

    /// Fails if two leaders have already been lost while running this statement, because it may be crashing them. `address` and
    /// `term` identify the current leader.
    #[inline]
    pub(super) fn check(&mut self, address: &str, term: Option<u64>) -> Result<()> {
        let Some((lost, _)) = self.silent.take().filter(|it| it.0 != address || it.1 != term) else {
            return Ok(());
        };
        let Some(first) = &self.first else {
            self.first = Some(lost);
            return Ok(());
        };
        Err(Error::new(
            Kind::Retry,
            format!(
                "two leaders, at {first} and at {lost}, failed while they ran this statement, so it was not sent to a third. It \
                 may be the cause, for example by its memory: read their logs before you repeat it; nothing was changed"
            ),
        ))
    }
}
