//! One open database, and how its rows are to be written: what SQL and dot commands work on.

use std::io;
use std::time::Instant;

use dqlitepy::{Connection as Session, InterruptHandle, Rows};
use dqlitepy_base::failure::{Failure, Result, output_failed};
use dqlitepy_base::output::{Format, Mode, Printer};
use dqlitepy_base::terminal::{Running, Sink, is_interactive, is_interrupted};
use dqlitepy_connect::{Connection, LeaderWatch, text_rows};

use crate::applied::Applied;
use crate::database::Database;
use crate::sql::{may_have_rows, words};

pub struct Shell {
    pub connection: Connection,
    /// The CLUSTER argument.
    pub cluster: String,
    pub database: Database,
    pub session: Session,
    pub format: Format,
    /// The destination of all output (.output), and that of the next command's (.once).
    pub output: Option<Sink>,
    pub once: Option<Sink>,
    pub timer: bool,
    pub changes: bool,
    pub echo: bool,
    /// Whether a script ends at its first error.
    pub bail: bool,
    /// The nesting depth of running scripts.
    pub depth: usize,
    /// Something failed without ending the script.
    pub failed: bool,
    pub applied: Applied,
    pub readonly: bool,
    /// The session of the last .await, and the version of the database that it saw.
    pub awaited: Option<(InterruptHandle, u64)>,
}

impl Shell {
    pub fn new(connection: Connection, cluster: String, database: Database, session: Session) -> Self {
        let mut format = Format::for_pipe();
        if is_interactive() {
            format.set_mode(Mode::Box);
            format.wrap = 80;
            "NULL".clone_into(&mut format.null);
        }
        Self {
            connection,
            cluster,
            database,
            session,
            format,
            output: None,
            once: None,
            timer: false,
            changes: false,
            echo: false,
            bail: true,
            depth: 0,
            failed: false,
            applied: Applied::default(),
            readonly: false,
            awaited: None,
        }
    }

    /// Runs one statement and writes its rows.
    pub fn statement(&mut self, sql: &str) -> Result<()> {
        let began = Instant::now();
        let watch = LeaderWatch::start(&self.connection.addresses);
        if self.readonly {
            self.forbid_writes(sql)?;
        }
        self.write(|session, format, sink| {
            let _running = Running::statement(session).ok_or_else(Failure::interrupted)?;
            if !may_have_rows(sql) {
                return Ok(session.execute_batch(sql)?);
            }
            let mut rows = session.query(sql, &[])?;
            drop(watch);
            print(&mut rows, format, sink)?;
            Ok(rows.close()?)
        })?;
        if self.changes {
            self.report_changes()?;
        }
        if self.timer {
            println!("Run Time: real {:.3}", began.elapsed().as_secs_f64());
        }
        Ok(())
    }

    /// Makes the leader refuse changes. This is repeated before every statement, because a new connection lacks the setting.
    fn forbid_writes(&self, sql: &str) -> Result<()> {
        let mut words = words(sql).skip_while(|word| ["EXPLAIN", "QUERY", "PLAN"].contains(&word.as_str()));
        if words.next().as_deref() == Some("PRAGMA") && words.skip_while(|word| word != "QUERY_ONLY").count() > 1 {
            self.check_writable("PRAGMA query_only")?;
        }
        // A transaction does not outlive its connection.
        if self.session.in_transaction() {
            return Ok(());
        }
        let _running = Running::session(&self.session);
        Ok(self.session.execute_batch("PRAGMA query_only = ON")?)
    }

    /// Refuses a command that changes something, if the program was started with --readonly.
    pub fn check_writable(&self, command: &str) -> Result<()> {
        match self.readonly {
            true => Err(Failure::new(format!("{command} is not allowed with --readonly"))),
            false => Ok(()),
        }
    }

    fn report_changes(&mut self) -> Result<()> {
        let text = self.texts("SELECT 'changes: ' || changes() || '   total_changes: ' || total_changes()")?;
        self.write_text(&format!("{}\n", text.join("")))
    }

    /// Calls `write` with the current destination of output. A file gets its final name only if that succeeds.
    pub fn write<T>(&mut self, write: impl FnOnce(&Session, &Format, &mut Sink) -> Result<T>) -> Result<T> {
        let stays = self.once.is_none() && self.output.is_some();
        let sink = self.once.take().or_else(|| self.output.take());
        let mut sink = sink.unwrap_or_else(Sink::standard);
        let format = Format {
            terminal: sink.is_terminal(),
            ..self.format.clone()
        };
        let written = write(&self.session, &format, &mut sink);
        if stays {
            self.output = Some(sink);
            return written;
        }
        let finished = sink.finish(written.is_ok()).map_err(|error| output_failed(&error));
        written.and_then(|value| finished.map(|()| value))
    }

    pub fn write_text(&mut self, text: &str) -> Result<()> {
        self.write(|_, _, sink| io::Write::write_all(sink, text.as_bytes()).map_err(|error| output_failed(&error)))
    }

    /// The first column of a short result, as texts.
    pub fn texts(&self, sql: &str) -> Result<Vec<String>> {
        let rows = text_rows(&self.session, sql)?;
        Ok(rows.into_iter().filter_map(|row| row.into_iter().next()).collect())
    }
}

/// Writes all rows. Where there are no columns they are only read to their end, which makes a change certain.
fn print(rows: &mut Rows<'_>, format: &Format, sink: &mut Sink) -> Result<()> {
    let names = rows.column_names().to_vec();
    let mut printer = Printer::new(format, sink, &names);
    while let Some(row) = rows.next_row()? {
        printer.row(row.values()).map_err(|error| output_failed(&error))?;
        if is_interrupted() {
            return Err(Failure::interrupted());
        }
    }
    printer.finish().map_err(|error| output_failed(&error))
}
