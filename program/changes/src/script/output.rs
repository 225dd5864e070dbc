//! Prints statements as one transaction, so that SQLite gets their exact bytes from a shell and from a program.
//!
//! Shells remove one CR before each LF, also inside quotes. A program passes the script on as it is.
//!
//! Each check that holds adds a row to a temporary table. A check that fails is an error, at which most readers stop. `sqlite3`
//! without `-bail` continues, so the script counts those rows before it commits, and rolls back if a row is missing.

use dqlitepy_base::failure::Result;
use dqlitepy_common::sql::Tokens;

use crate::render::{self, Lines};

const CRLF: &str = "\r\n";
const CRLF_FOR_SHELLS: &str = "\r\r\n";
const CHECKS: &str = "dqlitepy_checks";
/// The name of the constraint, which SQLite's error shows.
const DIFFERS: &str = "the database has changed since the state for which this script was made";

pub(crate) struct Output<'a> {
    out: Lines<'a>,
    has_begun: bool,
    needs_shell: bool,
    /// The rows of `CHECKS` if all checks hold; 0 until that table is created.
    checks: u64,
}

/// Prints COMMIT only if `write` succeeds, because the reader of a pipe does not see the exit code.
pub(crate) fn transaction(write: impl FnOnce(&mut Output<'_>) -> Result<()>) -> Result<()> {
    render::print_sql(|out| {
        let mut output = Output {
            out,
            has_begun: false,
            needs_shell: false,
            checks: 0,
        };
        let result = write(&mut output).and_then(|()| output.count_checks());
        let end = match result {
            Ok(()) => "COMMIT",
            Err(_) if output.has_begun => "ROLLBACK",
            Err(_) => return result,
        };
        result.and(output.print(&format!("{end};\nPRAGMA foreign_keys = ON")))
    })
}

impl Output<'_> {
    fn print(&mut self, sql: &str) -> Result<()> {
        if !std::mem::replace(&mut self.has_begun, true) {
            (self.out)("PRAGMA foreign_keys = OFF;\nBEGIN;")?;
        }
        (self.out)(&format!("{sql};"))
    }

    fn begin_checks(&mut self) -> Result<()> {
        if self.checks > 0 {
            return Ok(());
        }
        self.print(&format!(
            "CREATE TEMP TABLE {CHECKS}(holds CONSTRAINT \"{DIFFERS}\" CHECK (holds IS 1), edits UNIQUE)"
        ))?;
        self.add_check("1, total_changes()")
    }

    /// Inserts one row into `CHECKS`. A single row without a trigger needs no statement journal. Opening a journal would make a
    /// search index write its pending changes, and so alter `changes()`.
    fn add_check(&mut self, values: &str) -> Result<()> {
        self.checks += 1;
        self.statement(&format!("INSERT INTO {CHECKS} VALUES ({values})"))
    }

    /// Makes the script fail unless `condition` holds at this point.
    pub(super) fn check(&mut self, condition: &str) -> Result<()> {
        self.begin_checks()?;
        self.add_check(&format!("{condition}, NULL"))
    }

    /// Prints a statement that has to change exactly one row.
    ///
    /// A statement that does not compile leaves `changes()` as it was, perhaps at 1. The UNIQUE column `edits` catches that case:
    /// it gets the number of rows changed so far, which then repeats.
    pub(super) fn edit(&mut self, sql: &str) -> Result<()> {
        self.begin_checks()?;
        self.statement(sql)?;
        self.add_check(&format!("changes(), total_changes() - {}", self.checks))
    }

    fn count_checks(&mut self) -> Result<()> {
        if self.checks == 0 {
            return Ok(());
        }
        self.print(&format!(
            "INSERT OR ROLLBACK INTO {CHECKS} VALUES ((SELECT count(*) FROM {CHECKS}) = {}, NULL);\nDROP TABLE IF EXISTS temp.{CHECKS}",
            self.checks
        ))
    }

    /// No spelling of a name with CR LF suits both readers, so such a script fails outside a shell.
    pub(super) fn statement(&mut self, sql: &str) -> Result<()> {
        if !sql.contains(CRLF) {
            return self.print(sql);
        }
        if !std::mem::replace(&mut self.needs_shell, true) {
            let advice = "a name contains CR LF, so run this script with sqlite3";
            self.print(&format!("SAVEPOINT \"{advice}\r\n\";\nRELEASE \"{advice}\n\""))?;
        }
        self.print(&sql.replace(CRLF, CRLF_FOR_SHELLS))
    }

    /// Prints the CREATE statement of the object `name`, which belongs to `table`.
    ///
    /// With CR LF it is printed once for each reader. In a shell the two savepoints get the same name, so the rollback keeps the
    /// first form, and the second does nothing. Writing to sqlite_schema instead would fail in SQLite's defensive mode.
    pub(super) fn create(&mut self, name: &str, table: &str, sql: &str) -> Result<()> {
        let kind = Tokens::new(sql).find(|token| ["TABLE", "INDEX", "VIEW", "TRIGGER"].iter().any(|it| token.is(it)));
        let Some(kind) = kind.filter(|_| sql.contains(CRLF) && !name.contains(CRLF) && !table.contains(CRLF)) else {
            return self.statement(sql);
        };
        let (create, rest) = sql.split_at(kind.end());
        self.print(
            "-- One of these two forms keeps CR LF: the first in a shell, the second elsewhere.\nSAVEPOINT crlf",
        )?;
        self.print("SAVEPOINT \"\n\"")?;
        self.print(&sql.replace(CRLF, CRLF_FOR_SHELLS))?;
        self.print("SAVEPOINT \"\r\n\";\nROLLBACK TO \"\n\"")?;
        self.print(&format!("{create} IF NOT EXISTS{rest};\nRELEASE crlf"))
    }
}
