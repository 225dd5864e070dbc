//! Gives the parsers of the schema a statement's tokens, and groups those in parentheses.

use dqlitepy_common::sql::{Class, Token, Tokens, unquoted};

/// A token, or everything from a parenthesis to its partner.
#[derive(Clone, Copy)]
pub(super) struct Term<'a> {
    pub(super) text: &'a str,
    /// The offset of `text` in the text that was split.
    start: usize,
    pub(super) class: Class,
}

impl<'a> Term<'a> {
    /// Whether this is the keyword or sign. A quoted name never is.
    pub(super) fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    pub(super) fn is_any(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.is(word))
    }

    /// Returns a word as it is, and a quoted name or text without its quotes.
    pub(super) fn name(&self) -> Option<String> {
        match self.class {
            Class::Word | Class::String | Class::Quoted => String::from_utf8(unquoted(self.text.as_bytes())?).ok(),
            _ => None,
        }
    }

    /// Returns the text between the parentheses of a group.
    pub(super) fn inside(&self) -> Option<&'a str> {
        self.text.strip_prefix('(')?.strip_suffix(')')
    }
}

/// Returns the tokens, without white space and comments.
pub(super) fn flat(sql: &str) -> Vec<Term<'_>> {
    Tokens::new(sql)
        .map(|Token { class, text, start }| Term { text, start, class })
        .collect()
}

/// Returns the tokens outside parentheses, and one term for each group.
pub(super) fn grouped(sql: &str) -> Vec<Term<'_>> {
    let (mut terms, mut depth) = (Vec::<Term<'_>>::new(), 0_usize);
    for term in flat(sql) {
        match terms.last_mut() {
            Some(group) if depth > 0 => group.text = span(sql, &[*group, term]),
            _ => terms.push(term),
        }
        depth = (depth + usize::from(term.is("("))).saturating_sub(term.is(")").into());
    }
    terms
}

/// Returns the part of `sql` from the first to the last of some of its terms.
pub(super) fn span<'a>(sql: &'a str, terms: &[Term<'_>]) -> &'a str {
    let ends = terms.first().zip(terms.last());
    ends.and_then(|(first, last)| sql.get(first.start..last.start + last.text.len()))
        .unwrap_or_default()
}

/// Returns the items of a list with commas.
pub(super) fn list(sql: &str) -> Vec<&str> {
    grouped(sql)
        .split(|term| term.is(","))
        .map(|item| span(sql, item))
        .collect()
}

/// Returns the terms that follow the first occurrence of a keyword.
pub(super) fn after<'t, 'a>(terms: &'t [Term<'a>], word: &str) -> Option<&'t [Term<'a>]> {
    terms.get(terms.iter().position(|term| term.is(word))? + 1..)
}

/// Returns the word or name that follows a keyword.
pub(super) fn name_after(terms: &[Term<'_>], word: &str) -> Option<String> {
    after(terms, word)?.first()?.name()
}

/// Whether a name occurs anywhere in `sql`.
pub(super) fn mentions(sql: &str, name: &str) -> bool {
    flat(sql)
        .iter()
        .filter_map(Term::name)
        .any(|word| word.eq_ignore_ascii_case(name))
}
