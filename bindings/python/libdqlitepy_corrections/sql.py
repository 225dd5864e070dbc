"""Splits SQL as SQLite does, to find its placeholders and what it does, and pastes parameters into it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Any

_LETTER = r"(?:[\w$]|[^\x00-\x7f])"
_WORD = (
    r"(?P<gap>[\s\ufeff]+|--[^\n]*\n?|/\*.*?(?:\*/|\Z))"
    r"""|'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^]]*]?"""
    rf"|\?\d*|[:@#]?{_LETTER}+|."
)
_TOKEN = re.compile(_WORD, re.DOTALL | re.ASCII)
# Only the verb of a change matters, up to its first comment or placeholder. Taking all that as one token is ten times as fast.
_ORDINARY = r"""[^'"`\[;?:@#$/-]*"""
_TOKEN_OR_CHANGE = re.compile(
    r"(?:\A|(?<=;))\s*(?P<verb>(?i:INSERT|UPDATE|DELETE|REPLACE(?=\s+INTO\s)))\s"
    rf"""{_ORDINARY}(?:(?:'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|-(?!-)|/(?!\*)){_ORDINARY})*(?=[;?]|\Z)|{_WORD}""",
    re.DOTALL | re.ASCII,
)
# A literal could form one token with these characters, such as the comment in `a--5` or the blob in `x'41'`.
_STICKY = re.compile(rf"{_LETTER}|[-+.'?:@#]", re.ASCII)
_PLAIN = re.compile(r"NULL|-?\d+(?:\.\d*)?(?:e[-+]?\d+)?|X'[0-9a-f]*'", re.ASCII | re.IGNORECASE)
_TRIGGER = re.compile(r"(?:EXPLAIN (?:QUERY PLAN )?)?CREATE (?:TEMP |TEMPORARY )?TRIGGER ")
_INSERTS = frozenset(("INSERT", "REPLACE"))
_CHANGES = _INSERTS | {"UPDATE", "DELETE"}
_READS = frozenset(("SELECT", "VALUES"))
_CONTROLS = frozenset(("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"))
_WRITES = _CHANGES | {"CREATE", "DROP", "ALTER", "REINDEX", "ANALYZE", "VACUUM"}
_STORED_PRAGMAS = ("USER_VERSION", "APPLICATION_ID")
_LONGEST_CACHED = 10_000


class Sql:
    """A text with any number of statements."""

    def __init__(self, text: str) -> None:
        if "\0" in text:
            raise ValueError("the SQL contains a NUL character")
        capitals = text.upper()
        pattern = _TOKEN if "RETURNING" in capitals or "LAST_INSERT_ROWID" in capitals else _TOKEN_OR_CHANGE
        tokens = [token for token in pattern.finditer(text) if token.lastgroup != "gap"]
        words = [token[token.lastgroup or 0].upper() for token in tokens]
        marks = [token.start() for token, word in zip(tokens, words, strict=True) if word == "?"] if "?" in text else []
        self.pieces = [text[start + 1 : end] for start, end in pairwise([-1, *marks, len(text)])]
        """The text around each `?`."""
        statements = list(_statements(words))
        has_signs = any(sign in text for sign in "?$:@#")
        self._needs_values = [word for words in statements for word in _placeholders(words)] if has_signs else []
        self._unsupported = next((word for word in self._needs_values if word != "?"), None)
        self.verbs = [_verb(words) for words in statements]
        """The word that says what each statement does. It is "TO" for ROLLBACK TO, which ends no transaction."""
        self.changes = not _CHANGES.isdisjoint(self.verbs)
        self.controls_transaction = not _CONTROLS.isdisjoint(self.verbs)
        self.uses_database = not (_CONTROLS | {"TO"}).issuperset(self.verbs)
        """Whether the text does more than begin or end transactions and savepoints."""
        self.savepoints = list(map(_savepoint, statements, self.verbs))
        """The savepoint that each statement names, in capitals and without quotes, or an empty text."""
        self.inserts = not _INSERTS.isdisjoint(self.verbs)
        self.pragmas = [pair for words in statements if words[0] == "PRAGMA" and (pair := _assignment(words))]
        """The name and the value of each PRAGMA that has one, in capitals."""
        self.writes = not _WRITES.isdisjoint(self.verbs) or any(name in _STORED_PRAGMAS for name, _ in self.pragmas)
        """Whether the text may change rows, the schema or the database's header."""
        self.needs_turn = self.writes or "BEGIN" in self.verbs or "SAVEPOINT" in self.verbs
        """Whether the text must not run inside another thread's transaction."""
        self.needs_rowid = _needs_rowid(statements)
        """Whether the text calls last_insert_rowid() before it has inserted anything."""
        self.only_reads = len(statements) == 1 and self.verbs[0] in _READS
        self.is_query = bool(statements) and (
            # The library refuses a script that begins like this, and so no rows are discarded silently.
            # dqlitepy runs such a script if a comment precedes it.
            (statements[0][0] in ("SELECT", "PRAGMA") and (len(statements) == 1 or not text[: tokens[0].start()].strip()))
            or (len(statements) == 1 and (self.only_reads or self.verbs == ["EXPLAIN"]))
            or (len(statements) == 1 and self.changes and "RETURNING" in statements[0])
        )

    def paste(self, literals: Sequence[str | int]) -> str:
        """Returns the text with one literal or integer in the place of each `?`. Raises ValueError unless they match."""
        if self._unsupported:
            raise ValueError(f"the placeholder {self._unsupported:.40} is not supported: use ? and a sequence of parameters")
        if not literals and not self._needs_values:
            return "?".join(self.pieces)
        if len(literals) != len(self.pieces) - 1:
            raise ValueError(f"Parameter count mismatch: expected {len(self.pieces) - 1}, got {len(literals)}")
        return self._template % tuple([it if type(it) is int else _one_value(it) for it in literals])

    @cached_property
    def _template(self) -> str:
        parts = [self.pieces[0].replace("%", "%%")]
        for before, after in pairwise(self.pieces):
            # Blanks are added only where needed, because the text of an expression is the name of its column.
            parts += [_gap(before[-1:] or "?"), "%s", _gap(after[:1]), after.replace("%", "%%")]
        return "".join(parts)


_cached = lru_cache(200)(Sql)


def parse(text: str) -> Sql:
    """Raises ValueError for a text that the library would cut."""
    return _cached(text) if len(text) <= _LONGEST_CACHED else Sql(text)


def words_of(text: str) -> list[str]:
    """Returns all tokens, in capitals."""
    return [token[0].upper() for token in _TOKEN.finditer(text) if not token["gap"]]


def _gap(neighbour: str) -> str:
    return " " if _STICKY.match(neighbour) else ""


def _one_value(written: Any) -> str:
    """Checks a literal of dqlitepy, which trusts the methods of a value's class."""
    literal = str.__str__(written)  # a copy without those methods
    inside = literal[1:-1]
    if len(literal) > 1 and literal[0] == literal[-1] == "'" and "'" not in inside.replace("''", ""):
        if "\0" in inside:
            # A NUL would end the SQL. Unlike a CAST, a concatenation has no affinity.
            content = inside.replace("''", "'").encode().hex()
            return f"(''||X'{content}')"
    elif not _PLAIN.fullmatch(literal):
        raise ValueError(f"the parameter {literal:.40} is no SQL value: pass text, bytes, a finite number or None")
    return literal


def _statements(words: list[str]) -> Iterator[list[str]]:
    statement: list[str] = []
    for word in words:
        if word != ";" or (len(statement) > 1 and _TRIGGER.match(" ".join(statement[:7])) and statement[-2:] != [";", "END"]):
            statement.append(word)
        elif statement:
            yield statement
            statement = []
    if statement:
        yield statement


def _placeholders(words: list[str]) -> list[str]:
    """Returns the placeholders, which SQLite would take for NULL. EXPLAIN and CREATE VIRTUAL TABLE need no values."""
    if words[0] == "EXPLAIN" or words[:2] == ["CREATE", "VIRTUAL"]:
        return []
    return [word for word in words if word[0] in "?$" or (word[0] in ":@#" and len(word) > 1)]


def _savepoint(words: list[str], verb: str) -> str:
    if verb not in ("SAVEPOINT", "RELEASE", "TO"):
        return ""
    rest = words[words.index(verb) + 1 :]
    name = "".join(rest[1:] if len(rest) > 1 and rest[0] == "SAVEPOINT" else rest)
    return name[1:-1].replace(name[0] * 2, name[0]) if name.startswith(("'", '"', "`", "[")) else name


def _assignment(words: list[str]) -> tuple[str, str] | None:
    rest = words[3:] if words[2:3] == ["."] else words[1:]
    if len(rest) < 3 or rest[1] not in ("=", "("):
        return None
    return rest[0].strip("'\"`[]"), "".join(word for word in rest[2:] if word not in ("=", ")"))


def _needs_rowid(statements: list[list[str]]) -> bool:
    for words in statements:
        if (verb := _verb(words)) in _READS | _CHANGES and ("LAST_INSERT_ROWID", "(") in pairwise(words):
            return True
        if verb in _INSERTS:
            break
    return False


def _verb(words: list[str]) -> str:
    if words[0] == "ROLLBACK" and "TO" in words:
        return "TO"
    if words[0] == "WITH":
        depth = 0
        for word, following in pairwise([*words, ""]):
            depth += (word == "(") - (word == ")")
            # The verb follows the last table's parenthesis. Elsewhere REPLACE may be a table's name.
            if depth == 0 and word == ")" and following in _READS | _CHANGES:
                return following
    return words[0]
