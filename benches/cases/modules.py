"""SQLite's virtual tables."""

import json

from . import Rounds, always, case
from .data import ADD, committed, count, items, keys, many, series, together, words
from .side import Side

FTS = "CREATE VIRTUAL TABLE doc USING fts5(body)"


@case(2000, "row")
def fts_load(x: Side, n: int) -> Rounds:
    db, rows = x.db(FTS), [(words(x, 100),) for _ in range(n)]
    yield from always(lambda: many(db, "INSERT INTO doc VALUES (?)", rows))


@case(1000, "query")
def fts_match(x: Side, n: int) -> Rounds:
    db = x.db(FTS)
    many(db, "INSERT INTO doc VALUES (?)", [(words(x, 50),) for _ in range(2000)])
    yield from always(lambda: count(db, "SELECT rowid FROM doc WHERE doc MATCH 'w' || (? + 100) LIMIT 10", keys(n)))


@case(1000, "row")
def after_fts(x: Side, n: int) -> Rounds:
    """Ordinary INSERTs in a transaction that has also written to a full-text index."""
    db = x.db(FTS, *items(1))

    def work() -> None:
        db.execute("INSERT INTO doc VALUES ('a')")
        together(db, ADD, keys(n))

    yield from always(work)


@case(1000, "query")
def json_each(x: Side, n: int) -> Rounds:
    db = x.db("CREATE TABLE doc(body)")
    many(db, "INSERT INTO doc VALUES (?)", [(json.dumps({"n": at, "tags": words(x, 8).split()}),) for at in range(1000)])
    yield from always(
        lambda: count(db, "SELECT body ->> 'n', value FROM doc, json_each(body, '$.tags') WHERE doc.rowid = ?", keys(n))
    )


@case(1000, "query")
def rtree_window(x: Side, n: int) -> Rounds:
    db = x.db(
        "CREATE VIRTUAL TABLE place USING rtree(id, x0, x1, y0, y1)",
        f"INSERT INTO place SELECT i, i % 1000, i % 1000 + 1, i * 7 % 997, i * 7 % 997 + 1 FROM {series(5000)}",
    )
    yield from always(lambda: count(db, "SELECT id FROM place WHERE x0 > ?1 AND x1 < ?1 + 30 AND y0 > 100 AND y1 < 160", keys(n)))


@case(500, "query")
def fts_snippet(x: Side, n: int) -> Rounds:
    """A search page: the best rows, each with an excerpt."""
    db = x.db(FTS)
    many(db, "INSERT INTO doc VALUES (?)", [(words(x, 50),) for _ in range(2000)])
    search = "SELECT snippet(doc, 0, '[', ']', '...', 8) FROM doc WHERE doc MATCH 'w' || (? + 100) ORDER BY rank LIMIT 5"
    yield from always(lambda: count(db, search, keys(n)))


@case(200, "commit")
def fts_trigger(x: Side, n: int) -> Rounds:
    """A trigger keeps a full-text index in step with its table."""
    db = x.db(FTS, *items(1), "CREATE TRIGGER indexed AFTER INSERT ON item BEGIN INSERT INTO doc VALUES (new.note); END")
    yield from always(lambda: committed(db, ADD, keys(n)))
