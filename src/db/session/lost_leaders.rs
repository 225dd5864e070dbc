//! Stops the retries of a statement that may be what kills the leaders, before it reaches the third one.

use super::failure;
use crate::error::{Error, Kind, Result};

/// The leaders that one call has sent its statement to, and that were replaced without having answered.
#[derive(Default)]
pub(super) struct LostLeaders {
    /// The address and the term of the leader that did not answer the last attempt. It may still lead: connections break, too.
    silent: Option<(String, Option<u64>)>,
    first: Option<String>,
}

impl LostLeaders {
    /// Notes an attempt that failed and will be repeated. `term` is None for a leader that does not report it.
    pub(super) fn note(&mut self, error: &Error, address: &str, term: Option<u64>) {
        self.silent = (!failure::is_answer(error)).then(|| (address.to_owned(), term));
    }

    /// Fails if the statement must not be sent to this leader.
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
