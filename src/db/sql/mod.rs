//! Splits and classifies SQL text with SQLite's lexical rules, without a parser.
//!
//! The client must classify what it sends, for three reasons. A write that returns rows hangs the server when sent as EXEC.
//! Several statements must be sent one by one. A text of only comments must not be sent.
//!
//! Invalid SQL is classified as returning rows, so that it is prepared and fails with SQLite's own syntax error.

pub(super) mod order;
mod pragma;
pub(super) mod value;

use std::collections::HashSet;

use dqlitepy_common::sql::{Class, Token, Tokens, content};
use dqlitepy_session_rules::failure::Classified;
use memchr::{memchr2, memchr3};

use crate::error::Result;
use crate::limits;
use crate::memory;
pub(super) use pragma::{Lifetime, Setting};

/// One SQL statement and its classification.
#[derive(Clone, Debug)]
pub(crate) struct Statement<'a> {
    /// The unchanged text, from the first token to the last.
    pub(crate) text: &'a str,
    pub(crate) kind: Kind<'a>,
    /// Whether the statement may return rows. It can be true for a statement without rows, but is never false for one
    /// with rows.
    pub(crate) rows: bool,
    /// Whether the statement is a SELECT that uses no per-connection state, so that any connection to the database may run it.
    pub(crate) spare: bool,
    taints: bool,
    pub(in crate::db) variant: Variant,
}

/// A way to run a statement that its text does not show (`session::variants`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::db) enum Variant {
    Plain,
    /// The statement is a SELECT whose functions write.
    AnnouncedWrite,
    WithoutForeignKeys,
    /// The statement is a SELECT that must not become a write.
    OnlyRead,
}

impl<'a> Statement<'a> {
    /// Stands for a request that changes nothing.
    pub(super) const READ: Self = Self {
        kind: Kind::Read,
        ..NOTHING
    };

    /// A placeholder for requests that change rows.
    pub(super) const WRITE: Self = Self {
        kind: Kind::Change,
        rows: false,
        ..NOTHING
    };

    /// Returns the first statement of a text that is known to have one.
    pub(super) fn of(sql: &'a str) -> Self {
        statements(sql).next().unwrap_or(NOTHING)
    }

    /// Returns a statement with the same classification and another text.
    pub(super) fn with_text(&self, text: &'a str) -> Self {
        Self { text, ..self.clone() }
    }

    pub(super) fn begins_with(&self, keyword: &str) -> bool {
        Tokens::new(self.text).next().is_some_and(|word| word.is(keyword))
    }

    /// Returns true if the statement may create state that only its connection sees: temporary objects, attached
    /// databases or settings.
    pub(crate) fn taints_session(&self) -> bool {
        self.taints
    }

    /// Returns true if the statement is an EXPLAIN of a PRAGMA that changes a setting. SQLite applies most of these while it
    /// compiles them.
    pub(super) fn explains_setting(&self) -> bool {
        if self.spare || !self.begins_with("EXPLAIN") {
            return false;
        }
        let mut rest = Tokens::new(self.text).skip_while(|it| it.is("EXPLAIN") || it.is("QUERY") || it.is("PLAN"));
        rest.next().is_some_and(|it| it.is("PRAGMA")) && pragma::sets_connection(rest)
    }

    /// Returns the parsed PRAGMA if this statement is an emulated one. The client emulates PRAGMAs such as `busy_timeout`, because
    /// the server refuses them.
    pub(super) fn setting(&self) -> Option<Setting> {
        (self.kind == Kind::Pragma).then(|| pragma::setting(Tokens::new(self.text).skip(1)))?
    }

    /// Returns how long this statement affects the connection. For a PRAGMA, this is the lifetime of the setting.
    pub(super) fn lifetime(&self, in_transaction: bool) -> Lifetime {
        match self.kind {
            Kind::Pragma => pragma::lifetime(Tokens::new(self.text).skip(1), in_transaction),
            _ => Lifetime::Connection,
        }
    }

    /// Returns true if the text calls `function` without arguments. Views and triggers are not examined.
    pub(super) fn calls(&self, function: &str) -> bool {
        let tokens = || Tokens::new(self.text);
        let mut triples = tokens().zip(tokens().skip(1)).zip(tokens().skip(2));
        // A table may have the same name, and a list of columns.
        let is_empty = |first: &Token<&str>| matches!(first.text, ")" | "*") || first.is("ALL") || first.is("DISTINCT");
        self.kind != Kind::Other
            && triples.any(|((name, next), first)| {
                next.class == Class::Open && Name(name.text) == Name(function) && is_empty(&first)
            })
    }

    /// Returns the counters that the text reads, whose values differ between connections.
    pub(crate) fn counters(&self) -> impl Iterator<Item = &'static str> {
        const VERSION: &str = "pragma_data_version";
        const FUNCTIONS: [&str; 3] = ["last_insert_rowid", "changes", "total_changes"];
        // `calls` reads the text three times, and most statements name no counter.
        let (mut names_function, mut reads_version) = (false, false);
        for token in Tokens::new(self.text).filter(|it| it.text.len() >= "changes".len()) {
            names_function |= FUNCTIONS.iter().any(|name| Name(token.text) == Name(name));
            reads_version |= token.class != Class::String && Name(token.text) == Name(VERSION);
        }
        FUNCTIONS
            .into_iter()
            .filter(move |name| names_function && self.calls(name))
            .chain(reads_version.then_some(VERSION))
    }

    /// Returns the keyword that says what the statement does, behind any WITH clause. Empty if there is no known one.
    pub(crate) fn keyword(&self) -> &'static str {
        let mut tokens = Tokens::new(self.text);
        tokens.next().map_or("", |first| main_verb(first, tokens).0)
    }

    /// Returns true if the statement begins or ends a transaction or a savepoint. Such statements are not worth
    /// preparing.
    pub(super) fn controls_transaction(&self) -> bool {
        match self.kind {
            Kind::Begin | Kind::BeginReadOnly | Kind::Commit | Kind::Rollback => true,
            Kind::Savepoint(_) | Kind::Release(_) | Kind::RollbackTo(_) => true,
            Kind::Read | Kind::Insert | Kind::Change | Kind::Pragma | Kind::Other => false,
        }
    }

    /// Returns true if the statement changes neither the database nor the connection.
    pub(super) fn only_reads(&self) -> bool {
        self.kind == Kind::Read
            || self.controls_transaction()
            || (self.kind == Kind::Pragma && pragma::only_reports(Tokens::new(self.text).skip(1)))
    }

    /// Returns true if the statement is BEGIN IMMEDIATE or EXCLUSIVE, without a transaction's name.
    pub(super) fn begins_with_lock(&self) -> bool {
        let mut words = Tokens::new(self.text).skip(1);
        self.kind == Kind::Begin
            && words.next().is_some_and(|it| it.is("IMMEDIATE") || it.is("EXCLUSIVE"))
            && words.next().is_none_or(|it| it.is("TRANSACTION"))
            && words.next().is_none()
    }

    /// `parameters` does not count the placeholders that begin with `#`.
    pub(super) fn has_uncounted_parameter(&self) -> bool {
        self.text.contains('#') && Tokens::new(self.text).any(|it| it.text.starts_with('#'))
    }

    pub(super) fn drops_table(&self) -> bool {
        if !matches!(self.kind, Kind::Other) {
            return false;
        }
        let mut words = Tokens::new(self.text);
        words.next().is_some_and(|word| word.is("DROP")) && words.next().is_some_and(|word| word.is("TABLE"))
    }

    /// Returns the `Name::key` of the last token: the table of a DROP TABLE, or the name of a PRAGMA without a value.
    pub(super) fn last_name(&self) -> String {
        Name(Tokens::new(self.text).last().map_or("", |token| token.text)).key()
    }

    pub(super) fn renames_table(&self) -> bool {
        let (mut words, mut follows_rename) = (Tokens::new(self.text), false);
        matches!(self.kind, Kind::Other)
            && words.next().is_some_and(|word| word.is("ALTER"))
            && words.any(|word| std::mem::replace(&mut follows_rename, word.is("RENAME")) && word.is("TO"))
    }

    /// Returns the value if the statement is `PRAGMA foreign_keys = value`.
    pub(super) fn requests_foreign_keys(&self) -> Option<bool> {
        self.switches("foreign_keys")
    }

    /// Returns the value if the statement is `PRAGMA name = value`.
    pub(super) fn switches(&self, name: &str) -> Option<bool> {
        let mut words = Tokens::new(self.text);
        words.next().filter(|word| word.is("PRAGMA"))?;
        pragma::switch(name, words)
    }

    /// Returns a copy of a SELECT that is classified as a write with rows.
    pub(super) fn as_write(&self) -> Self {
        Self {
            kind: Kind::Other,
            spare: false,
            variant: Variant::AnnouncedWrite,
            ..self.clone()
        }
    }

    pub(super) fn without_foreign_keys(&self) -> Self {
        Self {
            variant: Variant::WithoutForeignKeys,
            ..self.clone()
        }
    }

    /// Returns a copy of the statement that is classified as a read, which leaves no state on the connection.
    pub(super) fn as_read(&self) -> Self {
        Self {
            kind: Kind::Read,
            taints: false,
            ..self.clone()
        }
    }

    /// Returns a copy of the statement with empty text, which borrows nothing. Returns None for savepoint statements, because
    /// their kind borrows the savepoint's name from the text.
    fn detached(&self) -> Option<Statement<'static>> {
        let kind = match self.kind {
            Kind::Read => Kind::Read,
            Kind::Insert => Kind::Insert,
            Kind::Change => Kind::Change,
            Kind::Begin => Kind::Begin,
            Kind::BeginReadOnly => Kind::BeginReadOnly,
            Kind::Commit => Kind::Commit,
            Kind::Rollback => Kind::Rollback,
            Kind::Pragma => Kind::Pragma,
            Kind::Other => Kind::Other,
            Kind::Savepoint(_) | Kind::Release(_) | Kind::RollbackTo(_) => return None,
        };
        Some(Statement {
            text: "",
            kind,
            rows: self.rows,
            spare: self.spare,
            taints: self.taints,
            variant: self.variant,
        })
    }
}

impl Classified for Statement<'_> {
    fn may_change(&self) -> bool {
        match self.kind {
            Kind::Insert | Kind::Change | Kind::Commit | Kind::Release(_) | Kind::Pragma | Kind::Other => true,
            Kind::Read
            | Kind::Begin
            | Kind::BeginReadOnly
            | Kind::Rollback
            | Kind::Savepoint(_)
            | Kind::RollbackTo(_) => false,
        }
    }
}

/// A statement that owns its text.
pub(crate) struct OwnedStatement {
    text: String,
    /// The statement's cached classification, without its text. None if the text must be classified again on each use.
    detached: Option<Statement<'static>>,
}

impl OwnedStatement {
    pub(super) fn new(statement: &Statement<'_>) -> Result<Self> {
        Ok(Self {
            text: memory::copy_text(statement.text, "a statement")?,
            detached: statement.detached(),
        })
    }

    /// Returns the classification of a SELECT that has begun as a write. It has no text, so making it cannot fail.
    pub(super) fn to_write(&self) -> Self {
        Self {
            text: String::new(),
            detached: self.get().as_write().detached(),
        }
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn get(&self) -> Statement<'_> {
        let detached = match &self.detached {
            Some(detached) => detached.clone(),
            None => Statement::of(&self.text),
        };
        Statement {
            text: &self.text,
            ..detached
        }
    }
}

/// The placeholder for a text without a statement.
const NOTHING: Statement<'static> = Statement {
    text: "",
    kind: Kind::Other,
    rows: true,
    spare: false,
    taints: false,
    variant: Variant::Plain,
};

/// Returns the names of a statement's parameters in index order. Numbered parameters and a bare `?` have no name.
///
/// Indexes follow SQLite's rules. A bare `?` takes the index after the largest one so far. `?7` has index 7. A name takes the
/// next index at its first use and keeps it afterwards.
pub(super) fn parameters(sql: &str) -> Vec<Option<String>> {
    let (mut names, mut known) = (Vec::new(), HashSet::new());
    for token in Tokens::new(sql).filter(|token| token.class == Class::Variable) {
        match token.text.as_bytes() {
            b"?" => names.push(None),
            [b'?', ..] => {
                let number = token.text[1..].parse().unwrap_or(0).min(limits::PARAMETERS);
                names.resize(names.len().max(number), None);
            }
            [b':' | b'@' | b'$', _, ..] if known.insert(token.text) => names.push(Some(token.text.to_owned())),
            _ => {}
        }
    }
    names
}

/// Returns the first placeholder that needs a value. Those of an EXPLAIN need none, and a virtual table's arguments are not SQL.
#[inline(always)]
pub(super) fn first_placeholder(sql: &str) -> Option<&str> {
    // Most texts need not be split.
    match sql.len() {
        // Too short for vector instructions.
        ..16 => sql
            .bytes()
            .position(|byte| matches!(byte, b'?' | b':' | b'@' | b'$' | b'#')),
        _ => memchr3(b'?', b':', b'@', sql.as_bytes()).or_else(|| memchr2(b'$', b'#', sql.as_bytes())),
    }?;
    let find = |text| Tokens::<&str>::new(text).find(|token| token.class == Class::Variable);
    find(sql)?;
    let needs_values = |statement: &Statement<'_>| {
        let mut tokens = Tokens::new(statement.text);
        let first = tokens.next();
        !first
            .is_some_and(|it| it.is("EXPLAIN") || (it.is("CREATE") && tokens.next().is_some_and(|it| it.is("VIRTUAL"))))
    };
    Some(
        statements(sql)
            .filter(needs_values)
            .find_map(|statement| find(statement.text))?
            .text,
    )
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind<'a> {
    /// SELECT or VALUES, with or without a WITH clause. Every EXPLAIN also has this kind.
    Read,
    /// INSERT or REPLACE, with or without a WITH clause.
    Insert,
    /// UPDATE or DELETE, with or without a WITH clause.
    Change,
    Begin,
    /// BEGIN READ ONLY, which standard SQL has but SQLite lacks.
    BeginReadOnly,
    /// COMMIT or END.
    Commit,
    Rollback,
    Savepoint(Name<'a>),
    Release(Name<'a>),
    RollbackTo(Name<'a>),
    Pragma,
    /// DDL, VACUUM, ANALYZE, REINDEX, ATTACH, DETACH, and invalid SQL.
    Other,
}

/// An identifier as it was written, or empty if it is missing. Names compare equal if SQLite treats them as the same.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Name<'a>(&'a str);

impl Name<'_> {
    /// Returns the identifier without quotes and in ASCII lower case, so that identifiers that SQLite treats as equal give the
    /// same string.
    pub(crate) fn key(&self) -> String {
        String::from_utf8_lossy(&self.folded().collect::<Vec<_>>()).into_owned()
    }

    fn folded(&self) -> impl Iterator<Item = u8> {
        content(self.0.as_bytes()).map(|b| b.to_ascii_lowercase())
    }
}

impl PartialEq for Name<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.folded().eq(other.folded())
    }
}

impl Eq for Name<'_> {}

/// Splits `sql` into statements, skipping empty ones.
pub(crate) fn statements(sql: &str) -> impl Iterator<Item = Statement<'_>> {
    Statements {
        sql,
        tokens: Tokens::new(sql),
    }
}

/// Returns the keywords and bare names in `sql`.
pub(crate) fn words(sql: &str) -> impl Iterator<Item = &str> {
    Tokens::new(sql).filter_map(|token| (token.class == Class::Word).then_some(token.text))
}

struct Statements<'a> {
    sql: &'a str,
    tokens: Tokens<&'a str>,
}

impl<'a> Iterator for Statements<'a> {
    type Item = Statement<'a>;

    fn next(&mut self) -> Option<Statement<'a>> {
        let first = self.tokens.find(|t| t.class != Class::Semicolon)?;
        let (_, verb) = main_verb(first, self.tokens.clone());
        let mut seen = Seen::default();
        seen.note(&first);
        let end = if is_trigger(first, self.tokens.clone()) {
            self.through_trigger(first, &mut seen)
        } else {
            self.through_plain(first, &mut seen)
        };
        let text = &self.sql[first.start..end];
        let rest = Tokens::new(text).skip(1);
        Some(Statement {
            text,
            rows: match verb {
                Verb::Select | Verb::Explain | Verb::Pragma | Verb::Unknown => true,
                Verb::Insert | Verb::Change => seen.returning,
                _ => false,
            },
            spare: verb == Verb::Select && !seen.own_to_connection,
            taints: match verb {
                Verb::Attach => true,
                Verb::Pragma => pragma::sets_connection(rest.clone()) && pragma::setting(rest.clone()).is_none(),
                Verb::Create => seen.temp_schema || makes_temp(rest.clone()),
                _ => false,
            },
            kind: kind(verb, rest),
            variant: Variant::Plain,
        })
    }
}

impl<'a> Statements<'a> {
    /// Consumes the statement and its semicolon, and returns the offset of its end.
    fn through_plain(&mut self, first: Token<&'a str>, seen: &mut Seen) -> usize {
        let mut end = first.end();
        for token in self.tokens.by_ref().take_while(|t| t.class != Class::Semicolon) {
            seen.note(&token);
            end = token.end();
        }
        end
    }

    /// Like `through_plain`, for CREATE TRIGGER, whose body contains semicolons. The trigger ends at the first END that
    /// directly follows a semicolon; the END of a CASE never does.
    fn through_trigger(&mut self, first: Token<&'a str>, seen: &mut Seen) -> usize {
        let mut end = first.end();
        let (mut fresh, mut done) = (false, false);
        for token in self.tokens.by_ref() {
            let semicolon = token.class == Class::Semicolon;
            if semicolon && done {
                break;
            }
            seen.note(&token);
            done |= fresh && token.is("END");
            fresh = semicolon;
            end = token.end();
        }
        end
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Verb {
    Select,
    Explain,
    With,
    Insert,
    Change,
    Begin,
    Commit,
    Rollback,
    Savepoint,
    Release,
    Pragma,
    Attach,
    Create,
    Schema,
    Unknown,
}

const VERBS: [(&str, Verb); 23] = [
    ("SELECT", Verb::Select),
    ("INSERT", Verb::Insert),
    ("UPDATE", Verb::Change),
    ("DELETE", Verb::Change),
    ("BEGIN", Verb::Begin),
    ("COMMIT", Verb::Commit),
    ("END", Verb::Commit),
    ("ROLLBACK", Verb::Rollback),
    ("WITH", Verb::With),
    ("VALUES", Verb::Select),
    ("REPLACE", Verb::Insert),
    ("EXPLAIN", Verb::Explain),
    ("SAVEPOINT", Verb::Savepoint),
    ("RELEASE", Verb::Release),
    ("PRAGMA", Verb::Pragma),
    ("CREATE", Verb::Create),
    ("DROP", Verb::Schema),
    ("ALTER", Verb::Schema),
    ("VACUUM", Verb::Schema),
    ("ANALYZE", Verb::Schema),
    ("REINDEX", Verb::Schema),
    ("ATTACH", Verb::Attach),
    // Like ATTACH, it changes what this connection sees and no other.
    ("DETACH", Verb::Attach),
];

const UNKNOWN: (&str, Verb) = ("", Verb::Unknown);

fn verb_of(token: &Token<&str>) -> (&'static str, Verb) {
    VERBS.iter().find(|(word, _)| token.is(word)).map_or(UNKNOWN, |it| *it)
}

/// Returns the statement's main keyword, such as SELECT or INSERT, skipping a leading WITH clause. After WITH, the main keyword
/// is the first word other than AS that directly follows an outermost closing parenthesis. Taking the first known keyword would
/// be wrong, because a keyword can be a table's name, as in `WITH replace AS ...`.
fn main_verb(first: Token<&str>, rest: Tokens<&str>) -> (&'static str, Verb) {
    let verb = verb_of(&first);
    if verb.1 != Verb::With {
        return verb;
    }
    let mut depth = 0_usize;
    let mut closed = false;
    for token in rest.take_while(|t| t.class != Class::Semicolon) {
        match token.class {
            Class::Open => depth += 1,
            Class::Close if depth == 0 => return UNKNOWN,
            Class::Close => depth -= 1,
            Class::Word if closed && !token.is("AS") => {
                let verb = verb_of(&token);
                let fits = matches!(verb.1, Verb::Select | Verb::Insert | Verb::Change);
                return if fits { verb } else { UNKNOWN };
            }
            _ => {}
        }
        closed = depth == 0 && token.class == Class::Close;
    }
    UNKNOWN
}

fn is_trigger<'a>(first: Token<&'a str>, mut rest: Tokens<&'a str>) -> bool {
    let mut token = Some(first);
    if first.is("EXPLAIN") {
        token = rest.next();
        if token.is_some_and(|t| t.is("QUERY")) {
            rest.next();
            token = rest.next();
        }
    }
    if !token.is_some_and(|t| t.is("CREATE")) {
        return false;
    }
    token = rest.next();
    if token.is_some_and(|t| t.is("TEMP") || t.is("TEMPORARY")) {
        token = rest.next();
    }
    token.is_some_and(|t| t.is("TRIGGER"))
}

fn makes_temp<'a>(mut rest: impl Iterator<Item = Token<&'a str>>) -> bool {
    rest.next().is_some_and(|t| t.is("TEMP") || t.is("TEMPORARY"))
}

fn kind<'a>(verb: Verb, mut rest: impl Iterator<Item = Token<&'a str>>) -> Kind<'a> {
    match verb {
        Verb::Select | Verb::Explain => Kind::Read,
        Verb::Insert => Kind::Insert,
        Verb::Change => Kind::Change,
        Verb::Begin if is_read_only(&mut rest) => Kind::BeginReadOnly,
        Verb::Begin => Kind::Begin,
        Verb::Commit => Kind::Commit,
        // A transaction may be given a name, which SQLite ignores, but TO is never a name.
        Verb::Rollback if rest.any(|t| t.is("TO")) => Kind::RollbackTo(savepoint(rest)),
        Verb::Rollback => Kind::Rollback,
        Verb::Savepoint => Kind::Savepoint(Name(rest.next().map_or("", |t| t.text))),
        Verb::Release => Kind::Release(savepoint(rest)),
        Verb::Pragma => Kind::Pragma,
        Verb::With | Verb::Attach | Verb::Create | Verb::Schema | Verb::Unknown => Kind::Other,
    }
}

/// Returns true if the tokens are `[TRANSACTION] READ ONLY`.
fn is_read_only<'a>(rest: impl Iterator<Item = Token<&'a str>>) -> bool {
    let mut rest = rest.skip_while(|t| t.is("TRANSACTION"));
    rest.next().is_some_and(|t| t.is("READ")) && rest.next().is_some_and(|t| t.is("ONLY")) && rest.next().is_none()
}

/// Parses `[SAVEPOINT] name`.
fn savepoint<'a>(mut rest: impl Iterator<Item = Token<&'a str>>) -> Name<'a> {
    let name = rest
        .next()
        .and_then(|t| if t.is("SAVEPOINT") { rest.next() } else { Some(t) });
    Name(name.map_or("", |t| t.text))
}

/// The keywords and names that were found anywhere in a statement.
#[derive(Default)]
struct Seen {
    returning: bool,
    /// Whether the statement uses a name whose meaning depends on the connection: one of `OWN_TO_CONNECTION`, `changes()` or `pragma_*`.
    own_to_connection: bool,
    /// Whether the statement refers to the `temp` schema.
    temp_schema: bool,
    temp_before: bool,
    /// `changes` counts only as a function, because it is a common name of tables. The catalog of `run` has one.
    changes_before: bool,
}

/// SQL names whose meaning depends on the connection. A statement that uses one must run on the handle's main connection, not on
/// an extra connection opened for concurrent reads. A false match, such as a column of the same name, is harmless.
const OWN_TO_CONNECTION: [&str; 6] = [
    "last_insert_rowid",
    "total_changes",
    "temp",
    "temporary",
    "sqlite_temp_master",
    "sqlite_temp_schema",
];

impl Seen {
    fn note(&mut self, token: &Token<&str>) {
        self.own_to_connection |= std::mem::take(&mut self.changes_before) && token.class == Class::Open;
        let name = match token.class {
            Class::Word => token.text,
            Class::Quoted | Class::String => token.text.get(1..token.text.len() - 1).unwrap_or_default(),
            _ => {
                self.temp_schema |= self.temp_before && token.class == Class::Dot;
                self.temp_before = false;
                return;
            }
        };
        self.returning |= token.is("RETURNING");
        self.temp_before = name.eq_ignore_ascii_case("temp");
        self.changes_before = name.eq_ignore_ascii_case("changes");
        self.own_to_connection |= OWN_TO_CONNECTION.iter().any(|own| own.eq_ignore_ascii_case(name))
            // Table-valued pragmas tell the settings of the connection.
            || name.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("pragma_"));
    }
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
