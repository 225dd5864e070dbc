"""The small transactions of ordinary applications, through the Python driver."""

from functools import partial

from . import Rounds, always, case
from .data import ADD, committed, count, each, items, keys, series
from .side import Side


@case(500, "row")
def savepoints(x: Side, n: int) -> Rounds:
    """An import that skips bad rows, as nested blocks of an ORM do."""
    db = x.db(*items(1), isolation_level=None)

    def work() -> None:
        db.execute("BEGIN")
        for key in keys(n):
            db.execute("SAVEPOINT one_row")
            db.execute(ADD, key)
            db.execute("RELEASE one_row")
        db.execute("COMMIT")

    yield from always(work)


@case(500, "transaction")
def rolled_back(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))

    def work() -> None:
        for key in keys(n):
            db.execute(ADD, key)
            db.rollback()

    yield from always(work)


@case(200, "job")
def queue_claim(x: Side, n: int) -> Rounds:
    db = x.db(*items(5000), "CREATE INDEX by_kind ON item(kind)")
    claim = "UPDATE item SET kind = kind + 1000 WHERE id = (SELECT id FROM item ORDER BY kind, id LIMIT 1) RETURNING id, name"

    def work() -> int:
        claimed = 0
        for _ in range(n):
            claimed += count(db, claim)
            db.commit()
        return claimed

    yield from always(work)


@case(200, "commit")
def cascade_delete(x: Side, n: int) -> Rounds:
    db = x.db(
        *items(n * 10),
        "CREATE TABLE part(item REFERENCES item ON DELETE CASCADE, name)",
        "CREATE INDEX by_item ON part(item)",
        f"INSERT INTO part SELECT 1 + i / 5, 'part' FROM {series(n * 49)}",
    )
    db.execute("PRAGMA foreign_keys = ON")
    for first in range(0, n * 10, n):
        sets = [(first + at + 1,) for at in range(n)]
        yield partial(committed, db, "DELETE FROM item WHERE id = ?", sets)


@case(100, "report")
def temporary_table(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000), isolation_level=None)

    def report(key: tuple[int]) -> int:
        db.execute("CREATE TEMP TABLE chosen(id)")
        db.execute("INSERT INTO chosen SELECT id FROM item WHERE id BETWEEN ?1 AND ?1 + 20", key)
        rows = count(db, "SELECT name FROM chosen JOIN item USING (id)")
        db.execute("DROP TABLE chosen")
        return rows

    yield from always(lambda: sum(map(report, keys(n))))


@case(200, "script")
def small_scripts(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))
    change = "UPDATE item SET kind = kind {} 1 WHERE id = {}".format
    scripts = [f"BEGIN; {change('-', key)}; {change('+', 1001 - key)}; COMMIT" for (key,) in keys(n)]
    yield from always(lambda: each(map(db.executescript, scripts)))
