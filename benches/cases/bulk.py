"""Schemas, and work on many rows."""

import itertools
from functools import partial

from . import Rounds, always, case
from .data import committed, count, each, items, keys, series, tables
from .side import Side


@case(500, "table")
def ddl_create(x: Side, n: int) -> Rounds:
    db = x.db(isolation_level=None)
    yield partial(each, map(db.execute, tables(n)))


@case(500, "table of the schema")
def ddl_alter(x: Side, n: int) -> Rounds:
    db = x.db(*tables(n), isolation_level=None)
    for at in itertools.count(1):
        changes = f"ALTER TABLE t{at} ADD extra", f"ALTER TABLE t{at} RENAME body TO text", f"DROP TABLE t{n - at}"
        yield partial(each, map(db.execute, changes))


@case(500, "table of the schema")
def alembic_steps(x: Side, n: int) -> Rounds:
    from alembic.migration import MigrationContext
    from alembic.operations import Operations
    from sqlalchemy import Column, Integer

    engine = x.engine(
        *tables(n),
        *items(1),
        "ALTER TABLE item ADD owner REFERENCES t0",
        "INSERT INTO t0(id, name) VALUES (1, 'a')",
        f"INSERT INTO item(owner) SELECT 1 FROM {series(n * 400)}",
    )

    def work(column: str) -> None:
        with engine.connect() as connection:
            context = MigrationContext.configure(connection)
            with context.begin_transaction(_per_migration=True):
                Operations(context).add_column("t1", Column(column, Integer))
            connection.commit()

    for at in itertools.count():
        yield partial(work, f"c{at}")


@case(200_000, "row")
def create_index(x: Side, n: int) -> Rounds:
    db = x.db(*items(n))
    for at in itertools.count():
        yield partial(committed, db, f"CREATE INDEX i{at} ON item(name)")


@case(300_000, "row", is_alone=True)
def vacuum(x: Side, n: int) -> Rounds:
    db = x.db(*items(n), "DELETE FROM item WHERE id % 5 = 0")
    yield partial(committed, db, "VACUUM")


@case(1_000_000, "row", is_alone=True)
def delete_million(x: Side, n: int) -> Rounds:
    db = x.db(*items(n, 8))
    yield lambda: committed(db, "DELETE FROM item WHERE kind > 0")


@case(200_000, "row", is_alone=True)
def beyond_cache_scan(x: Side, n: int) -> Rounds:
    db = x.db(*items(n, 900))
    yield from always(lambda: count(db, "SELECT kind, sum(price) FROM item WHERE note LIKE 'n%' AND id % 10 = 0 GROUP BY 1"))


@case(200_000, "row", is_alone=True)
def beyond_cache_join(x: Side, n: int) -> Rounds:
    db = x.db(*items(n, 900))
    yield from always(lambda: count(db, f"SELECT sum(price) FROM {series(n // 4)} CROSS JOIN item ON id = 1 + i * 7919 % {n}"))


@case(300, "query")
def read_after_write(x: Side, n: int) -> Rounds:
    """A report over 1 MB, while another connection commits between the runs."""
    db, other = x.db(*items(15000)), x.db()

    def work() -> None:
        for key in keys(n):
            committed(other, "UPDATE item SET kind = kind + 1 WHERE id = ?", [key])
            count(db, "SELECT count(*) FROM item")

    yield from always(work)
