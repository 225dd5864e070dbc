//! The prompt: line editing, history, completion.

use std::borrow::Cow;
use std::env;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::terminal::{self, Running};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{
    Cmd, ConditionalEventHandler, Config, Context, Editor, Event, EventContext, EventHandler, Helper, KeyEvent,
    RepeatCount,
};

use crate::dot;
use crate::script::{self, Flow};
use crate::shell::Shell;
use crate::sql::{Splitter, Statement};

/// Runs what the user types until the end. The result is the exit code.
pub fn run(shell: &mut Shell) -> Result<i32> {
    let failed = |error: ReadlineError| Failure::new(format!("the terminal: {error}"));
    let config = Config::builder()
        .max_history_size(10_000)
        .map_err(failed)?
        .auto_add_history(false)
        .build();
    let mut editor: Editor<Words, FileHistory> = Editor::with_config(config).map_err(failed)?;
    editor.set_helper(Some(Words::default()));
    let dropped = Arc::new(AtomicBool::new(false));
    editor.bind_sequence(
        KeyEvent::ctrl('C'),
        EventHandler::Conditional(Box::new(DropLine(dropped.clone()))),
    );
    let history = history_file();
    if let Some(path) = &history {
        let _ = editor.load_history(path);
    }
    terminal::stay();
    greet(shell);
    // Without a leader, reading the names for completion would hold back the prompt. So they are read only after the
    // leader has answered.
    let mut refresh = true;
    loop {
        if std::mem::take(&mut refresh)
            && let Some(words) = editor.helper_mut()
        {
            words.refresh(shell);
        }
        let inside = if shell.session.in_transaction() { "*" } else { "" };
        let prompt = format!("{}{inside}> ", for_terminal(&shell.database.label));
        let Some(text) = read_input(&mut editor, &prompt, &dropped).map_err(failed)? else {
            break;
        };
        if text.trim().is_empty() {
            continue;
        }
        let _ = editor.add_history_entry(text.trim_end());
        if let Some(path) = &history {
            // Each line at once, because the program may be killed. Other shells add theirs.
            let _ = editor.append_history(path);
        }
        match execute(shell, &text, &mut refresh) {
            Ok(Flow::Exit(code)) => return Ok(code),
            Ok(Flow::Continue) => {}
            Err(failure) => {
                show(&failure);
                refresh &= !failure.is_interrupt() && !failure.is_unanswered();
            }
        }
    }
    if shell.session.in_transaction() {
        eprintln!("The open transaction was rolled back.");
    }
    Ok(0)
}

/// Reads lines until no statement is left open. Returns an empty text after Ctrl-C, and None at the end of the input.
fn read_input(
    editor: &mut Editor<Words, FileHistory>,
    prompt: &str,
    dropped: &AtomicBool,
) -> rustyline::Result<Option<String>> {
    let continuation = format!("{:>1$}", "...> ", prompt.chars().count());
    let (mut text, mut splitter) = (String::new(), Splitter::default());
    loop {
        let line = match editor.readline(if text.is_empty() { prompt } else { &continuation }) {
            Ok(line) if !dropped.swap(false, Ordering::Relaxed) => line + "\n",
            Ok(_) | Err(ReadlineError::Interrupted) => return Ok(Some(String::new())),
            Err(ReadlineError::Eof) => {
                if !text.is_empty() {
                    eprintln!("The incomplete statement was not run.");
                }
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        text.push_str(&line);
        splitter.push(line.as_bytes());
        while splitter.next_statement().is_some() {}
        if splitter.is_whole() {
            return Ok(Some(text));
        }
    }
}

fn greet(shell: &Shell) {
    let leader = shell.session.leader().unwrap_or_default();
    println!(
        "{} at {}. Enter \".help\" for usage hints.",
        for_terminal(&shell.database.label),
        for_terminal(&leader)
    );
}

/// Runs one input, which may hold several statements and dot commands. Stops at the first failure. Sets
/// `used_database` if a statement or a command that uses the database has succeeded.
fn execute(shell: &mut Shell, text: &str, used_database: &mut bool) -> Result<Flow> {
    let mut splitter = Splitter::default();
    splitter.push(text.as_bytes());
    let mut statements: Vec<Statement> = std::iter::from_fn(|| splitter.next_statement()).collect();
    statements.extend(splitter.rest());
    for statement in statements {
        let text = String::from_utf8_lossy(&statement.text);
        if terminal::is_interrupted() {
            return Err(Failure::interrupted());
        }
        if !statement.is_dot_command {
            shell.statement(&text)?;
        } else if let Flow::Exit(code) = script::run_dot_command(shell, &text)? {
            return Ok(Flow::Exit(code));
        }
        *used_database |= !statement.is_dot_command || dot::uses_schema(&text);
    }
    Ok(Flow::Continue)
}

fn show(failure: &Failure) {
    if failure.is_closed() {
        return;
    }
    terminal::warn(&format!("Error: {failure}{}", failure.timeout_advice()));
}

/// Returns the history's path in the user's XDG state directory.
fn history_file() -> Option<PathBuf> {
    let state = env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute());
    let state = state.or_else(|| env::home_dir().map(|home| home.join(".local/state")))?;
    let dir = state.join("dqlitepy");
    fs::create_dir_all(&dir).ok()?;
    // People link the history to /dev/null, whose permissions the editor would change.
    dqlitepy_common::destination::regular_file(&dir.join("history")).ok()
}

/// Ctrl-C accepts the line and marks it as dropped. The editor's own command for this key fails instead, and a failure
/// loses the characters that were read together with the key.
struct DropLine(Arc<AtomicBool>);

impl ConditionalEventHandler for DropLine {
    fn handle(&self, _: &Event, _: RepeatCount, _: bool, _: &EventContext<'_>) -> Option<Cmd> {
        self.0.store(true, Ordering::Relaxed);
        Some(Cmd::AcceptLine)
    }
}

/// Completes words.
#[derive(Default)]
struct Words {
    known: Vec<String>,
}

impl Words {
    fn refresh(&mut self, shell: &Shell) {
        const NAMES: &str = "SELECT name FROM sqlite_schema WHERE name NOT LIKE 'sqlite_%' UNION \
            SELECT c.name FROM sqlite_schema t JOIN pragma_table_info(t.name) c WHERE t.type IN ('table', 'view')";
        const SQL: &str = "ALTER TABLE AND AS BEGIN BETWEEN BY CASE COMMIT CREATE DELETE FROM DESC DISTINCT DROP ELSE END \
            EXISTS EXPLAIN GROUP BY HAVING INDEX INSERT INTO JOIN LEFT LIKE LIMIT NOT NULL ON ORDER BY PRAGMA PRIMARY KEY \
            ROLLBACK SELECT SET TABLE THEN TRIGGER UNION UNIQUE UPDATE VALUES VIEW WHEN WHERE WITH";
        let _running = Running::session(&shell.session);
        let names = shell.texts(NAMES).unwrap_or_default();
        self.known = dot::names()
            .chain(names)
            .chain(SQL.split_whitespace().map(str::to_owned))
            .collect();
        self.known.sort_unstable();
        self.known.dedup();
    }
}

impl Completer for Words {
    type Candidate = String;

    fn complete(&self, line: &str, end: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let is_part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.');
        let start = line[..end]
            .rfind(|c| !is_part(c))
            .map_or(0, |at| at + line[at..].chars().next().map_or(1, char::len_utf8));
        // Behind "table." a column follows.
        let start = match line[start..end].rfind('.') {
            Some(dot) if start + dot > 0 => start + dot + 1,
            _ => start,
        };
        let begun = &line[start..end];
        if begun.is_empty() {
            return Ok((start, Vec::new()));
        }
        let fits = |word: &&String| {
            word.get(..begun.len())
                .is_some_and(|beginning| beginning.eq_ignore_ascii_case(begun))
        };
        let found = self
            .known
            .iter()
            .filter(fits)
            .map(|word| for_terminal(word).into_owned());
        Ok((start, found.collect()))
    }
}

impl Validator for Words {
    /// The editor calls this for the enter key, before the terminal turns Ctrl-C into a signal again. So every signal from here on
    /// is meant for this line.
    fn validate(&self, _: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        terminal::reset_interrupt();
        Ok(ValidationResult::Valid(None))
    }
}

impl Highlighter for Words {
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Borrowed(hint)
    }
}

impl Hinter for Words {
    type Hint = String;
}

impl Helper for Words {}
