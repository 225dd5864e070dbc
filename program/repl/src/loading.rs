//! Prepares the session for the statements of a dump, and restores it after them.

use dqlitepy::ForeignKeys;
use dqlitepy_base::failure::Result;
use dqlitepy_base::terminal::{Running, warn};
use dqlitepy_common::sql::quoted_text;
use dqlitepy_connect::text_rows;

use crate::shell::Shell;
use crate::sql::{Dump, words};

#[derive(Default)]
pub(crate) struct Loading {
    /// The number of the dump's statements that have not run yet.
    pub(crate) remaining: usize,
    /// The tables whose foreign keys are not checked meanwhile.
    unchecked: Vec<String>,
    owns_transaction: bool,
    /// The tables that the script has created so far, also if it was not recognized as a dump.
    created: Dump,
}

impl Loading {
    pub(crate) fn begin(&mut self, shell: &mut Shell, name: &str, dump: Dump) -> Result<()> {
        let _running = Running::session(&shell.session);
        self.remaining = dump.statements;
        let state = shell.session.state()?;
        // After `.bail off`, one refused row must not take the others with it at the commit.
        let needs_transaction = dump.needs_transaction() && shell.bail && !state.in_transaction;
        // The saved state lists the PRAGMAs that the user has set.
        let has_chosen_keys = words(&state.saved).any(|word| word == "FOREIGN_KEYS");
        if !dump.children.is_empty() && !has_chosen_keys && !reaches_other_rows(shell, &dump)? {
            shell.session.set_foreign_keys(ForeignKeys::Off)?;
            self.unchecked = dump.children;
        }
        if needs_transaction {
            shell.session.execute_batch("BEGIN IMMEDIATE")?;
            shell.applied.begin(Some((name.to_owned(), 1)));
            self.owns_transaction = true;
        }
        Ok(())
    }

    /// Returns true if the statement must not cascade, because it would delete the rows that the script has just loaded.
    pub(crate) fn must_keep_rows(&mut self, sql: &[u8]) -> bool {
        self.unchecked.is_empty() && self.created.drops_old_parent(sql)
    }

    /// Commits the dump's transaction, and reports the rows without a parent.
    pub(crate) fn finish(&mut self, shell: &mut Shell, name: &str) -> Result<()> {
        let _running = Running::session(&shell.session);
        if self.owns_transaction && shell.session.in_transaction() {
            shell.session.execute_batch("COMMIT")?;
            shell.applied.commit();
        }
        for table in &self.unchecked {
            let sql = format!("SELECT count(*) FROM pragma_foreign_key_check({})", quoted_text(table));
            match shell.texts(&sql).map(|rows| rows.concat()) {
                Ok(count) if count == "0" => {}
                Ok(count) => warn(&format!(
                    "{name}: references of {table} without a parent row: {count}. They were loaded, as in sqlite3; PRAGMA \
                     foreign_key_check lists them"
                )),
                Err(failure) if failure.is_interrupt() => return Err(failure),
                Err(failure) => warn(&format!(
                    "{name}: the references of {table} were not checked: {failure}"
                )),
            }
        }
        Ok(())
    }

    /// Restores the session, also after an error. A second call does nothing.
    pub(crate) fn end(&mut self, shell: &Shell) -> Result<()> {
        let ended = std::mem::take(self);
        if ended.owns_transaction && shell.session.in_transaction() {
            let _ = shell.session.execute_batch("ROLLBACK");
        }
        Ok(shell.session.set_foreign_keys(ForeignKeys::Default)?)
    }
}

/// Returns true if the dump may affect a table that exists, and that it does not replace.
fn reaches_other_rows(shell: &Shell, dump: &Dump) -> Result<bool> {
    let sql = "SELECT lower(m.name), lower(ifnull(k.[table], m.name)) \
               FROM (SELECT name FROM sqlite_master UNION ALL SELECT name FROM sqlite_temp_master) AS m \
               LEFT JOIN pragma_foreign_key_list(m.name) AS k";
    let is_affected = |row: &Vec<String>| match row.as_slice() {
        [table, _] if dump.dropped.contains(table) => false,
        // CREATE TABLE IF NOT EXISTS may name a table that has rows and triggers.
        [table, parent] => dump.tables.contains(table) || dump.dropped.contains(parent),
        _ => true,
    };
    Ok(dump.fills_other_tables || text_rows(&shell.session, sql)?.iter().any(is_affected))
}
