//! Compiles a program's statement on an empty copy of its schema, to find out whether it could reveal stored rows by an error or
//! through a function. The host's connection cannot be asked, because it is in the middle of that statement.

use std::path::Path;

use dqlitepy_common::sql::Tokens;

use crate::engine::sqlite::{Access, SqliteFile};
use crate::error::Result;

const CONSTRAINT: i64 = 19;
/// SQLite's functions that accept any value within its size limits, and do not depend on the connection's last statement.
const HARMLESS: &str = "count current_date current_time current_timestamp date datetime hex length max min random randomblob \
                        strftime unixepoch zeroblob";
/// Functions that refuse some values.
const CHECKING: &str = "abs json";

pub(super) struct Rehearsal(SqliteFile);

impl Rehearsal {
    /// Returns None if a definition needs something of the program, such as a collation.
    pub(super) fn new(definitions: &[String]) -> Option<Self> {
        let file = SqliteFile::open(Path::new(":memory:"), Access::Own).ok()?;
        // The program may turn foreign keys on at any time.
        file.run("PRAGMA page_size = 512; PRAGMA foreign_keys = ON").ok()?;
        for sql in definitions {
            let object = sql.strip_prefix("CREATE ")?;
            // Statements that use these tables then do not compile.
            if !object.starts_with("VIRTUAL ") && !object.starts_with("TABLE sqlite_") {
                // A forged definition could hold an endless query.
                let mut looks = 0..10;
                file.stoppable(&mut || looks.next().is_none(), || file.query(sql)?.step())
                    .ok()?;
            }
        }
        Some(Self(file))
    }

    /// Returns true if no stored row can make this INSERT, REPLACE, UPDATE or DELETE fail, or reach the program's code.
    pub(super) fn hides_rows(&self, sql: &str) -> Result<bool> {
        let mut tokens = Tokens::new(sql.as_bytes());
        // Until it looks for a conflict, an INSERT without a subquery handles only the program's own values.
        let mut is_blind = tokens
            .next()
            .is_some_and(|verb| verb.is("insert") || verb.is("replace"))
            && !tokens.any(|token| token.is("select") || token.is("in"));
        let mut program = self.0.query(&format!("EXPLAIN {sql}"))?;
        // For a key that is a literal NULL, SQLite chooses an unused rowid and still checks it. These are the cursor and the
        // register of that rowid, and the address of the error that the check always skips.
        let (mut unused_rowid, mut unreachable) = (None, None);
        let mut previous = String::new();
        while program.step()? {
            let opcode = program.text(1)?;
            let is_safe = match opcode.as_str() {
                "NewRowid" => {
                    // NotNull skips this instruction if the statement brings a key of its own.
                    unused_rowid = (previous != "NotNull").then_some((program.integer(2)?, program.integer(3)?));
                    true
                }
                "NotExists" if unused_rowid.take() == Some((program.integer(2)?, program.integer(4)?)) => {
                    unreachable = Some(program.integer(0)? + 1);
                    true
                }
                "NoConflict" | "NotExists" => {
                    is_blind = false;
                    true
                }
                "Halt" => program.integer(2)? & 0xff != CONSTRAINT || unreachable == Some(program.integer(0)?),
                "HaltIfNull" | "TypeCheck" => is_blind,
                "MustBeInt" => is_blind || program.integer(3)? != 0,
                "Function" | "PureFunc" | "AggStep" => {
                    let call = program.text(5)?;
                    let is_among = |names: &str| names.split(' ').any(|name| call.split('(').next() == Some(name));
                    is_among(HARMLESS) || (is_blind && is_among(CHECKING))
                }
                // Foreign keys, triggers and virtual tables.
                "FkCounter" | "Program" | "VOpen" | "VUpdate" => false,
                _ => true,
            };
            if !is_safe {
                return Ok(false);
            }
            previous = opcode;
        }
        Ok(true)
    }
}
