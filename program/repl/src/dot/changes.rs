//! `.await` waits until the database changes.

use std::time::{Duration, Instant};

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::{Running, is_interrupted};
use dqlitepy_connect::milliseconds;

use super::arguments::Arguments;
use crate::shell::Shell;

const USAGE: &str = ".await ?SECONDS?";
/// The interval at which the wait checks that there is a leader. An election takes less.
const STEP: Duration = Duration::from_secs(10);

pub(super) fn await_change(shell: &mut Shell, words: &[String]) -> Result<()> {
    let words = Arguments::new(words).rest(0, 1, USAGE)?;
    let parse = |word: &String| {
        let limit = Duration::try_from_secs_f64(word.parse().ok()?).ok()?;
        Instant::now().checked_add(limit)
    };
    let deadline = words
        .first()
        .map(|word| parse(word).ok_or_else(|| Failure::new(format!("Usage: {USAGE}"))));
    let deadline = deadline.transpose()?;
    let session = &shell.session;
    if session.in_transaction() {
        return Err(Failure::new(
            "a transaction does not see changes of others. What to do: end it before .await",
        ));
    }
    let _running = Running::session(session);
    // A change between two waits is not missed. Versions of different sessions cannot be compared.
    let since = match shell.awaited {
        Some((handle, version)) if handle == session.get_interrupt_handle() => version,
        _ => session.database_version()?,
    };
    let changed = wait(session, since, deadline);
    session.set_timeout(milliseconds(shell.connection.timeout_ms))?;
    shell.awaited = Some((
        session.get_interrupt_handle(),
        changed.clone().ok().flatten().unwrap_or(since),
    ));
    match changed? {
        Some(_) => Ok(()),
        None => Err(Failure::new(format!(
            "{} has not changed within {} s",
            shell.database.label,
            words.concat()
        ))),
    }
}

/// Returns the new version, or None if there is none at the deadline.
fn wait(session: &Session, since: u64, deadline: Option<Instant>) -> Result<Option<u64>> {
    let mut had_leader = true;
    while !is_interrupted() {
        let left = deadline.map_or(Duration::MAX, |deadline| {
            deadline.saturating_duration_since(Instant::now())
        });
        session.set_timeout(left.clamp(Duration::from_millis(1), STEP))?;
        match session.await_change(since).map_err(Failure::from) {
            Ok(None) if left > STEP => had_leader = true,
            Err(failure) if left > STEP && failure.is_unanswered() && had_leader => had_leader = false,
            done => return done,
        }
    }
    Err(Failure::interrupted())
}
