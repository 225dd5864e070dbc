//! Runs an SQL script on the caller's session. Inside the script's transactions, several statements are sent per request.

use std::time::{Duration, Instant};

use crate::client::interrupted;
use crate::db::handles::session::SharedSession;
use crate::db::session::Session;
use crate::db::session::bulk;
use crate::db::session::failure::after_commits;
use crate::db::sql::{Statement, statements};
use crate::error::Result;
use crate::limits;
use crate::memory;

const REPORT_INTERVAL: Duration = Duration::from_millis(100);

impl SharedSession {
    /// Runs all statements of `sql`, each with the session's timeout. `progress` receives the number of bytes of `sql` that have
    /// run, and the length of `sql`. It is called once more at the end, even after an error, to report how far the script got.
    pub(crate) fn exec_script(&self, sql: &str, progress: &mut dyn FnMut(u64, u64) -> bool) -> Result<()> {
        let mut script = Script {
            sql,
            done: 0,
            kept: false,
        };
        let result = self.call_sql(sql, |core, _| {
            let result = script.run(core, self, progress);
            result.map_err(|error| if script.kept { after_commits(error) } else { error })
        });
        let done = if result.is_ok() { sql.len() } else { script.done };
        progress(done as u64, sql.len() as u64);
        result
    }
}

struct Script<'a> {
    sql: &'a str,
    /// The offset of the end of the last successful statement.
    done: usize,
    /// Whether the script has committed a change.
    kept: bool,
}

impl Script<'_> {
    fn run(
        &mut self,
        core: &mut Session,
        session: &SharedSession,
        progress: &mut dyn FnMut(u64, u64) -> bool,
    ) -> Result<()> {
        let (mut rest, mut reported) = (statements(self.sql), Instant::now());
        let mut waiting: Vec<Statement<'_>> = Vec::new();
        let mut bytes = 0;
        loop {
            // A statement that does not fit into a bulk request ends the group, so it can only be the last one.
            while bytes < limits::BULK_BYTES && waiting.last().is_none_or(bulk::fits) {
                let Some(next) = rest.next() else { break };
                memory::reserve(&mut waiting, 1, "statements")?;
                bytes += next.text.len();
                waiting.push(next);
            }
            let [first, others @ ..] = waiting.as_slice() else {
                return Ok(());
            };
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                if !progress(self.done as u64, self.sql.len() as u64) {
                    return Err(interrupted());
                }
            }
            let others = match others.split_last() {
                Some((last, before)) if !bulk::fits(last) => before,
                _ => others,
            };
            let (count, result) = if core.is_inside() && !others.is_empty() {
                core.exec_some(first, others, session.deadline())
            } else {
                let result = core.exec(first, session.deadline()).map(drop);
                self.kept |= result.is_ok() && core.has_committed(first);
                (usize::from(result.is_ok()), result)
            };
            for statement in waiting.drain(..count) {
                bytes -= statement.text.len();
                self.done = statement.text.as_ptr() as usize - self.sql.as_ptr() as usize + statement.text.len();
            }
            result?;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::db::handles::session::tests::{Fixture, one};
    use crate::metrics::Count;

    fn inserts(values: std::ops::Range<i64>) -> String {
        values.map(|n| format!("INSERT INTO t VALUES ({n});\n")).collect()
    }

    #[test]
    fn a_transaction_needs_few_requests_and_stays_open() {
        let fixture = Fixture::new("execscript");
        let session = fixture.remote();
        let script = format!("CREATE TEMP TABLE t(a); BEGIN; {}", inserts(0..20_000));
        session.exec_script(&script, &mut |_, _| true).unwrap();
        // An answer for each row would have 24 bytes.
        assert!(session.metrics().count(Count::BytesReceived) < 20_000);
        assert!(session.in_transaction().unwrap());
        assert_eq!(one(&session, "SELECT count(*) FROM t WHERE a = rowid - 1"), 20_000);
    }

    #[test]
    fn the_progress_ends_before_the_failed_statement() {
        let fixture = Fixture::new("execscriptfails");
        let session = fixture.session();
        for begin in ["", "BEGIN;"] {
            session
                .exec("DROP TABLE IF EXISTS t; CREATE TABLE t(a UNIQUE)")
                .unwrap();
            let good = format!("{begin}{}SELECT 1; {}", inserts(0..10), inserts(10..20));
            let mut last = 0;
            let result = session.exec_script(&format!("{good}{}", inserts(19..30)), &mut |done, _| {
                last = done;
                true
            });
            assert_eq!(result.unwrap_err().sqlite_code(), 2067);
            assert_eq!(last as usize, good.len() - ";\n".len());
            assert_eq!(one(&session, "SELECT count(*) FROM t"), 20);
        }
    }
}
