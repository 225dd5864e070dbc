//! Runs SQL and dot commands from files, pipes and arguments, and reports the place of an error and what was kept.

use dqlitepy::ForeignKeys;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::{Running, is_interrupted, warn};

use crate::dot::{self, Next};
use crate::loading::Loading;
use crate::shell::Shell;
use crate::sql::{self, Dump, Source, Splitter, Statement, only_changes_rows};

/// How deep scripts may read scripts.
const DEPTH: usize = 25;
/// The exit code of a statement that may have been applied.
const UNKNOWN_OUTCOME: i32 = 4;
/// Bytes of statements that are passed to the library together.
const BATCH: usize = 64 << 10;

/// Whether the program continues after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    Continue,
    Exit(i32),
}

/// Runs a line that begins with a dot, including the script that `.read` names.
pub fn run_dot_command(shell: &mut Shell, line: &str) -> Result<Flow> {
    Ok(match dot::run(shell, line)? {
        Next::Continue => Flow::Continue,
        Next::Exit(code) => Flow::Exit(code),
        Next::Read(source) => match run(shell, source)? {
            // As in sqlite3, .quit and .exit without an error code end only the file.
            Flow::Exit(0) => Flow::Continue,
            flow => flow,
        },
    })
}

/// Runs the arguments of the command line as one script.
pub fn run_arguments(shell: &mut Shell, arguments: &[String]) -> Result<Flow> {
    enter(shell, |shell| {
        for text in arguments {
            let mut once = Some(text.as_bytes().to_vec());
            if let Flow::Exit(code) = Script::new(shell, None).run(|| Ok(once.take()))? {
                return Ok(Flow::Exit(code));
            }
        }
        Ok(Flow::Continue)
    })
}

/// Runs a script to its end, or to its first error.
pub fn run(shell: &mut Shell, mut source: Source) -> Result<Flow> {
    let name = source.name().to_owned();
    enter(shell, |shell| {
        let dump = Dump::recognize(&mut source)?.filter(|_| !shell.readonly);
        let mut script = Script::new(shell, Some(&name));
        let begun = dump.map_or(Ok(()), |dump| script.loading.begin(script.shell, &name, dump));
        let done = begun.and_then(|()| script.run(|| source.read_lines()));
        script.loading.end(script.shell).and(done)
    })
}

/// A transaction may span arguments and files, so only the outermost script ends it and reports what was kept.
fn enter(shell: &mut Shell, run: impl FnOnce(&mut Shell) -> Result<Flow>) -> Result<Flow> {
    if shell.depth > DEPTH {
        return Err(Failure::new(format!("scripts may read each other {DEPTH} levels deep")));
    }
    shell.depth += 1;
    let done = run(shell);
    shell.depth -= 1;
    if shell.depth > 0 {
        return done;
    }
    let mut applied = std::mem::take(&mut shell.applied);
    if applied.open_transaction().is_some() {
        let _ = shell.session.execute_batch("ROLLBACK");
    }
    let failure = match (done, applied.open_transaction().cloned()) {
        (Err(failure), _) => failure,
        (Ok(Flow::Continue), Some(place)) => {
            applied.failed_in = place.map(|(file, _)| file);
            let name = applied.failed_in.as_deref().unwrap_or("the last argument");
            Failure::new(format!("{name} ends inside a transaction, without COMMIT"))
        }
        (Ok(flow), open) => {
            if open.is_some() {
                warn("The open transaction was rolled back.");
            }
            return Ok(flow);
        }
    };
    Err(Failure {
        message: format!("{failure}{}", applied.summary(failure.exit_code() == UNKNOWN_OUTCOME)),
        ..failure
    })
}

/// One file or argument.
struct Script<'a> {
    shell: &'a mut Shell,
    name: Option<&'a str>,
    /// Changes inside a transaction that wait to be sent together, and the offset and line of each.
    batch: String,
    batched: Vec<(usize, usize)>,
    warned_of_encoding: bool,
    loading: Loading,
}

impl<'a> Script<'a> {
    fn new(shell: &'a mut Shell, name: Option<&'a str>) -> Self {
        Self {
            shell,
            name,
            batch: String::new(),
            batched: Vec::new(),
            warned_of_encoding: false,
            loading: Loading::default(),
        }
    }

    fn run(&mut self, mut read: impl FnMut() -> Result<Option<Vec<u8>>>) -> Result<Flow> {
        let mut splitter = Splitter::default();
        while let Some(lines) = read()? {
            splitter.push(&lines);
            while let Some(statement) = splitter.next_statement() {
                if let Flow::Exit(code) = self.take(statement)? {
                    return Ok(Flow::Exit(code));
                }
            }
            // The next read may block, and the writer of a pipe may be waiting for an error.
            self.flush()?;
        }
        if let Some(rest) = splitter.rest() {
            self.take(rest)?;
        }
        self.flush().map(|()| Flow::Continue)
    }

    fn take(&mut self, statement: Statement) -> Result<Flow> {
        let line = statement.line;
        let flow = match self.loading.must_keep_rows(&statement.text) {
            true => self.run_keeping_rows(statement)?,
            false => self.run_or_batch(statement)?,
        };
        if self.loading.remaining == 1 {
            self.flush()?;
            let finished = self.loading.finish(self.shell, self.name.unwrap_or_default());
            self.loading.end(self.shell)?;
            finished.or_else(|failure| self.fail(failure, line))?;
        }
        self.loading.remaining = self.loading.remaining.saturating_sub(1);
        Ok(flow)
    }

    fn run_keeping_rows(&mut self, statement: Statement) -> Result<Flow> {
        self.flush()?;
        self.shell.session.set_foreign_keys(ForeignKeys::KeepRows)?;
        let flow = self.run_or_batch(statement);
        self.shell.session.set_foreign_keys(ForeignKeys::Default)?;
        flow
    }

    fn run_or_batch(&mut self, statement: Statement) -> Result<Flow> {
        let line = statement.line;
        let is_utf8 = str::from_utf8(&statement.text).is_ok();
        let text = match sql::to_utf8(statement.text) {
            Ok(text) => text,
            Err(failure) => {
                self.flush()?;
                return self.fail(failure, line).map(|()| Flow::Continue);
            }
        };
        if !is_utf8 && !std::mem::replace(&mut self.warned_of_encoding, true) {
            warn(&format!(
                "{}this is not UTF-8. Strings keep their bytes, as in sqlite3; names are read as Windows-1252",
                self.place(line)
            ));
        }
        if only_changes_rows(&text) && self.may_batch() {
            self.batched.push((self.batch.len(), line));
            self.batch.push_str(&text);
            // A statement that ends with GO has no semicolon.
            self.batch.push_str("\n;");
            if self.batch.len() >= BATCH {
                self.flush()?;
            }
            return Ok(Flow::Continue);
        }
        self.flush()?;
        self.run_alone(&text, line, statement.is_dot_command)
    }

    /// Returns true if a change may be batched. That needs an open transaction, and no setting that writes output for
    /// each statement.
    fn may_batch(&self) -> bool {
        let shell = &self.shell;
        let is_reported = shell.echo || shell.changes || shell.timer || shell.once.is_some();
        !self.batched.is_empty() || (!is_reported && shell.session.in_transaction())
    }

    fn flush(&mut self) -> Result<()> {
        let (batch, batched) = (std::mem::take(&mut self.batch), std::mem::take(&mut self.batched));
        let Some((_, first_line)) = batched.first() else {
            return Ok(());
        };
        self.check_interrupt(*first_line)?;
        let running = Running::session(&self.shell.session);
        let mut end = 0;
        let result = self.shell.session.execute_script(&batch, |done, _| {
            end = done as usize;
            true
        });
        drop(running);
        let succeeded = batched.partition_point(|(offset, _)| *offset < end);
        self.shell.applied.count_changes(succeeded);
        let Err(failure) = result else { return Ok(()) };
        self.fail(
            failure.into(),
            batched.get(succeeded).map_or(*first_line, |(_, line)| *line),
        )?;
        // With `.bail off`. The error may have ended the transaction.
        for (n, (offset, line)) in batched.iter().enumerate().skip(succeeded + 1) {
            let end = batched.get(n + 1).map_or(batch.len(), |(next, _)| *next);
            self.run_alone(&batch[*offset..end], *line, false)?;
        }
        Ok(())
    }

    fn run_alone(&mut self, text: &str, line: usize, is_dot_command: bool) -> Result<Flow> {
        self.check_interrupt(line)?;
        if self.shell.echo {
            self.shell.write_text(&format!("{}\n", text.trim_end()))?;
        }
        let done = if is_dot_command {
            run_dot_command(self.shell, text)
        } else {
            self.run_sql(text, line).map(|()| Flow::Continue)
        };
        let flow = done.or_else(|failure| self.fail(failure, line).map(|()| Flow::Continue))?;
        // .open drops the transaction.
        self.forget_ended_transaction();
        Ok(flow)
    }

    fn run_sql(&mut self, sql: &str, line: usize) -> Result<()> {
        let was_inside = self.shell.session.in_transaction();
        self.shell.statement(sql)?;
        let inside = self.shell.session.in_transaction();
        let applied = &mut self.shell.applied;
        if inside && !was_inside {
            applied.begin(self.name.map(|name| (name.to_owned(), line)));
        }
        applied.count(sql, inside);
        Ok(())
    }

    /// At a prompt, Ctrl-C may come between two statements of a script.
    fn check_interrupt(&mut self, line: usize) -> Result<()> {
        match is_interrupted() {
            true => self.fail(Failure::interrupted(), line),
            false => Ok(()),
        }
    }

    fn forget_ended_transaction(&mut self) {
        if !self.shell.session.in_transaction() {
            self.shell.applied.end_transaction();
        }
    }

    /// Reports an error with its place. It ends the script unless the user said `.bail off`.
    fn fail(&mut self, mut failure: Failure, line: usize) -> Result<()> {
        // The library reports an interruption inside a transaction as the loss of that transaction.
        if is_interrupted() && failure.exit_code() == 1 {
            failure.cause = Failure::interrupted().cause;
        }
        let message = format!("{}{failure}", self.place(line));
        if self.shell.bail || failure.is_interrupt() || failure.is_closed() {
            let failed_in = &mut self.shell.applied.failed_in;
            *failed_in = failed_in.take().or(self.name.map(str::to_owned));
            return Err(Failure { message, ..failure });
        }
        self.shell.failed = true;
        warn(&format!("Error: {message}"));
        self.forget_ended_transaction();
        Ok(())
    }

    fn place(&self, line: usize) -> String {
        self.name.map_or(String::new(), |name| format!("{name}, line {line}: "))
    }
}
