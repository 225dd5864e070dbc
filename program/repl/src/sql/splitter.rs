//! Cuts a text into statements, by the rules of sqlite3_complete(), and into dot commands: lines that begin with a dot where no
//! statement has begun.

use dqlitepy_common::sql::{Class, first, missing_end};
use memchr::{memchr_iter, memchr2_iter, memmem};

/// The UTF-8 byte order mark. Concatenated files have it in the middle.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A line with only `GO` or `/` ends a statement if one of these follows. Otherwise it is a name or a division.
const VERBS: &str = "ALTER ANALYZE ATTACH BEGIN COMMIT CREATE DELETE DETACH DROP EXPLAIN INSERT PRAGMA REINDEX RELEASE \
    REPLACE ROLLBACK SAVEPOINT SELECT UPDATE VACUUM WITH";

/// A statement, or a dot command, and the line that it begins in, counted from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    pub(crate) text: Vec<u8>,
    pub(crate) line: usize,
    pub(crate) is_dot_command: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Splitter {
    text: Vec<u8>,
    /// The text before this offset has been examined.
    at: usize,
    /// The bytes that close the quote or comment in which `at` lies. A token of many lines is thus not scanned again for each.
    awaited: Option<Vec<u8>>,
    /// The offset of the current statement's first token.
    start: Option<usize>,
    head: Head,
    /// The offset of a `GO` or `/` line after which no token has come yet.
    terminator: Option<usize>,
    /// The number of line ends before the offset `counted`.
    line_ends: usize,
    counted: usize,
}

/// The kind of statement, by its first words: only CREATE [TEMP] TRIGGER has semicolons inside, and ends with `; END ;`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Head {
    #[default]
    Begin,
    Create,
    Trigger,
    TriggerSemicolon,
    /// The next semicolon ends the statement.
    TriggerEnd,
    Other,
}

impl Head {
    fn after(self, token: &[u8]) -> Self {
        let is = |words: &[&str]| words.iter().any(|word| word.as_bytes().eq_ignore_ascii_case(token));
        match self {
            Self::Begin if is(&["EXPLAIN", "QUERY", "PLAN"]) => Self::Begin,
            Self::Begin if is(&["CREATE"]) => Self::Create,
            Self::Create if is(&["TEMP", "TEMPORARY"]) => Self::Create,
            Self::Create if is(&["TRIGGER"]) => Self::Trigger,
            Self::TriggerSemicolon if is(&["END"]) => Self::TriggerEnd,
            Self::Trigger | Self::TriggerSemicolon | Self::TriggerEnd => Self::Trigger,
            Self::Begin | Self::Create | Self::Other => Self::Other,
        }
    }

    fn is_in_trigger(self) -> bool {
        matches!(self, Self::Trigger | Self::TriggerSemicolon)
    }
}

impl Splitter {
    /// Appends text. `next_statement` may be called only after the end of a line, or at the end of the text.
    pub(crate) fn push(&mut self, text: &[u8]) {
        if self.start.is_none() && self.at == self.text.len() {
            self.line_of(self.at);
            self.text.clear();
            (self.at, self.counted) = (0, 0);
        } else if let Some(start @ 1..) = self.start {
            self.line_of(start);
            self.text.drain(..start);
            (self.at, self.counted, self.start) = (self.at - start, 0, Some(0));
            self.terminator = self.terminator.map(|at| at - start);
        }
        self.text.extend_from_slice(text);
    }

    /// Whether the text could end here: nothing has begun that needs more lines.
    pub(crate) fn is_whole(&self) -> bool {
        self.awaited.is_none() && (self.start.is_none() || self.terminator.is_some())
    }

    /// The next whole statement, with its semicolon, or dot command. Empty ones are left out.
    pub(crate) fn next_statement(&mut self) -> Option<Statement> {
        while self.at < self.text.len() {
            if let Some(end) = &self.awaited {
                let found = memmem::find(&self.text[self.at..], end);
                self.at = found.map_or(self.text.len(), |at| self.at + at + end.len());
                self.awaited.take_if(|_| found.is_some());
            } else if let Some(statement) = self.code() {
                return Some(statement);
            }
        }
        None
    }

    /// Returns the rest at the end of the text: a statement without its semicolon.
    pub(crate) fn rest(mut self) -> Option<Statement> {
        let end = self.terminator.unwrap_or(self.text.len());
        self.take(self.text[..end].trim_ascii_end().len())
    }

    /// Examines one token outside quotes and comments, and returns the statement that it ends.
    fn code(&mut self) -> Option<Statement> {
        let (at, rest) = (self.at, &self.text[self.at..]);
        let line = || rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
        let is_between = self.start.is_none() || self.terminator.is_some();
        let (class, length) = first(rest)?;
        let token = &rest[..length];
        if length == rest.len() {
            self.awaited = missing_end(token).map(<[u8]>::to_vec);
        }
        match rest {
            _ if class == Class::Blank || token == b"\x0b" => return self.skip(length),
            [b'#', ..] if is_between && self.begins_line() => return self.skip(line()),
            [b'.', ..] if is_between && self.begins_line() => {
                let end = at + line();
                return self.dot_command(end);
            }
            [b';', ..] => {
                self.at += 1;
                if !self.head.is_in_trigger() {
                    return self.take(self.at);
                }
                self.head = Head::TriggerSemicolon;
                return None;
            }
            _ => {}
        }
        if matches!(token, b"/" | [b'g' | b'G', b'o' | b'O']) && self.is_alone(length) && !self.head.is_in_trigger() {
            self.terminator = self.terminator.or(self.start.map(|_| at));
            return self.skip(length);
        }
        if let Some(end) = self.terminator.take()
            && VERBS.split(' ').any(|verb| verb.as_bytes().eq_ignore_ascii_case(token))
        {
            return self.take(end);
        }
        self.head = self.head.after(token);
        self.start.get_or_insert(at);
        self.skip(length)
    }

    fn skip(&mut self, length: usize) -> Option<Statement> {
        self.at += length;
        None
    }

    /// Returns the statement that still waits before the command, or else the command.
    fn dot_command(&mut self, end: usize) -> Option<Statement> {
        if let Some(terminator) = self.terminator {
            return self.take(terminator);
        }
        self.start = Some(std::mem::replace(&mut self.at, end));
        self.take(end).map(|command| Statement {
            is_dot_command: true,
            ..command
        })
    }

    fn begins_line(&self) -> bool {
        let before = &self.text[..self.at];
        let before = before.strip_suffix(BYTE_ORDER_MARK).unwrap_or(before);
        before.last().is_none_or(|byte| *byte == b'\n')
    }

    /// Whether the current token is the only one in its line.
    fn is_alone(&self, length: usize) -> bool {
        let is_ink = |byte: &&u8| !matches!(byte, b' ' | b'\t' | b'\r');
        let before = self.text[..self.at].iter().rev().find(is_ink);
        let after = self.text[self.at + length..].iter().find(is_ink);
        [before, after].iter().all(|byte| matches!(byte, None | Some(b'\n')))
    }

    /// Ends the current statement at an offset.
    fn take(&mut self, end: usize) -> Option<Statement> {
        (self.head, self.terminator) = (Head::Begin, None);
        let start = self.start.take()?;
        Some(Statement {
            line: self.line_of(start),
            text: self.text[start..end].to_vec(),
            is_dot_command: false,
        })
    }

    /// The line of an offset. The offsets must not decrease, so that each byte is counted once.
    fn line_of(&mut self, offset: usize) -> usize {
        let new = &self.text[self.counted..offset];
        self.line_ends += memchr_iter(b'\n', new).count();
        self.counted = offset;
        self.line_ends + 1
    }
}

/// Returns true if a statement may return rows. The others need a third of the round trips, which matters in long
/// scripts.
pub(crate) fn may_have_rows(sql: &str) -> bool {
    !only_changes_rows(sql) && !begins_with(sql, &["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE"])
}

/// Whether a statement changes rows and returns none.
pub(crate) fn only_changes_rows(sql: &str) -> bool {
    let is_returning = |at: usize| {
        sql.get(at..at + 9)
            .is_some_and(|word| word.eq_ignore_ascii_case("returning"))
    };
    begins_with(sql, &["INSERT", "REPLACE", "UPDATE", "DELETE"])
        && !memchr2_iter(b'r', b'R', sql.as_bytes()).any(is_returning)
}

fn begins_with(sql: &str, verbs: &[&str]) -> bool {
    let word = sql.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
    verbs.iter().any(|verb| verb.eq_ignore_ascii_case(word))
}

/// Replaces each CR LF with LF.
pub(crate) fn with_unix_line_ends(mut lines: Vec<u8>) -> Vec<u8> {
    let finder = memmem::Finder::new(b"\r\n");
    let (mut kept, mut from) = (0, 0);
    while let Some(length) = finder.find(&lines[from..]) {
        lines.copy_within(from..from + length, kept);
        (kept, from) = (kept + length, from + length + 1);
    }
    lines.drain(kept..from);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str) -> (Vec<(usize, String)>, Option<String>) {
        let mut splitter = Splitter::default();
        let mut found = Vec::new();
        // In pieces, as lines arrive.
        for line in text.split_inclusive('\n') {
            splitter.push(line.as_bytes());
            while let Some(statement) = splitter.next_statement() {
                found.push((statement.line, String::from_utf8(statement.text).unwrap()));
            }
        }
        (found, splitter.rest().map(|rest| String::from_utf8(rest.text).unwrap()))
    }

    #[test]
    fn semicolons_inside_texts_comments_and_triggers_end_nothing() {
        let (found, rest) = split(
            "select ';' || \"a;b\", [;]; -- no; end\n/* ; \n */ ;;\ncreate temp trigger t after insert on a begin\n \
             select 'end'; select case when 1 then 2 end;\nEND;\nselect 1;select 2\n",
        );
        let lines: Vec<usize> = found.iter().map(|(line, _)| *line).collect();
        assert_eq!(lines, [1, 4, 7]);
        assert!(found[1].1.ends_with("END;"));
        assert_eq!(found[2].1, "select 1;");
        assert_eq!(rest.as_deref(), Some("select 2"));
    }

    #[test]
    fn only_a_cr_before_an_lf_is_removed() {
        for number in 0..3_usize.pow(7) {
            let text: String = (0..7)
                .map(|digit| ['a', '\r', '\n'][number / 3_usize.pow(digit) % 3])
                .collect();
            let expected = text.replace("\r\n", "\n");
            assert_eq!(with_unix_line_ends(text.into_bytes()), expected.as_bytes());
        }
    }

    #[test]
    fn a_change_has_rows_only_with_returning() {
        for sql in ["insert into r values('rrééééé')", "DELETE FROM returnin", "COMMIT"] {
            assert!(!may_have_rows(sql), "{sql}");
        }
        for sql in ["delete from r returning*", "UPDATE t SET a=?1Returning a", "SELECT 1"] {
            assert!(may_have_rows(sql), "{sql}");
        }
    }

    #[test]
    fn a_token_may_span_lines() {
        for token in [
            "'a'';\n;'';\n;'",
            "\"\n;\"",
            "`;\n;`",
            "[\n;]",
            "x'\n;'",
            "/*/\n;*\n/;*/",
        ] {
            let statement = format!("select {token};");
            assert_eq!(split(&statement), (vec![(1, statement)], None));
        }
    }

    #[test]
    fn comments_and_blanks_are_no_statement() {
        assert_eq!(split(" ;\n-- x;\n/* y */ \n"), (vec![], None));
        assert_eq!(split("create table trigger_x(a); select 1;").0.len(), 2);
        assert_eq!(split("explain create trigger x begin select 1; end;").0.len(), 1);
    }

    #[test]
    fn dot_commands_are_lines() {
        let (found, rest) = split(".mode list;\nselect 1\n.5;\n .no\n;.no;\n.print 'a\n.quit");
        let texts: Vec<&str> = found.iter().map(|(_, text)| text.trim_end()).collect();
        assert_eq!(
            texts,
            [".mode list;", "select 1\n.5;", ".no\n;", ".no;", ".print 'a", ".quit"]
        );
        assert_eq!(found[4].0, 6);
        assert_eq!(rest, None);
    }

    #[test]
    fn terminators_of_other_systems_end_a_statement_only_before_another_one() {
        let (found, rest) =
            split("# it's a comment\nGO\nselect 6\n/\n2\n go \nselect\ngo\nfrom t\n/\n.quit\nselect 1\nGO\n");
        let texts: Vec<&str> = found.iter().map(|(_, text)| text.trim_end()).collect();
        assert_eq!(texts, ["select 6\n/\n2", "select\ngo\nfrom t", ".quit"]);
        assert_eq!(found[1].0, 7);
        assert_eq!(rest.as_deref(), Some("select 1"));
    }

    #[test]
    fn a_byte_order_mark_between_statements_is_blank() {
        let (found, _) = split("select 1;\n\u{feff}create trigger x begin select 1; end;\n\u{feff}.quit\n");
        assert_eq!(found.len(), 3);
    }
}
