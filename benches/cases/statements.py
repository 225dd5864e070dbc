"""Ways to send statements, through the Python driver."""

import datetime
import itertools
import uuid
from contextlib import suppress
from functools import partial

from . import Rounds, always, case
from .data import ADD, BY_KEY, committed, count, each, items, keys, many, together
from .side import Side


@case(20000, "row")
def many_named(x: Side, n: int) -> Rounds:
    db, rows = x.db(*items(1)), [dict(kind=at, name=f"item {at}", price=at / 2, note="note") for at in range(n)]
    yield from always(lambda: many(db, "INSERT INTO item VALUES (NULL, :kind, :name, :price, :note)", rows))


@case(20000, "row")
def many_dates(x: Side, n: int) -> Rounds:
    db, rows = x.db(*items(1)), [(at, "name", at % 2 == 0, datetime.datetime(2020, 1, 1 + at % 28)) for at in range(n)]
    yield from always(lambda: many(db, "INSERT INTO item VALUES (NULL, ?, ?, ?, ?)", iter(rows)))


@case(20000, "row")
def many_upsert(x: Side, n: int) -> Rounds:
    db = x.db(*items(n // 2))
    yield from always(
        lambda: many(db, "INSERT INTO item(id, kind) VALUES (?, 0) ON CONFLICT DO UPDATE SET kind = kind + 1", keys(n, n))
    )


@case(3000, "row")
def many_returning(x: Side, n: int) -> Rounds:
    db = x.db(*items(1))
    yield from always(lambda: many(db, ADD + " RETURNING id", keys(n)))


@case(3000, "row")
def loop_insert(x: Side, n: int) -> Rounds:
    db = x.db(*items(1))
    yield from always(lambda: together(db, ADD, keys(n)))


@case(3000, "row")
def loop_in_large_transaction(x: Side, n: int) -> Rounds:
    db = x.db(*items(1))

    def work() -> None:
        for key in keys(n):
            db.execute(ADD, key)

    while True:
        db.execute(items(1)[1].replace("SELECT i,", "SELECT NULL,", 1).replace("i < 1)", "i < 60000)"))
        yield work
        db.rollback()


@case(20000, "row")
def uuid_keys(x: Side, n: int) -> Rounds:
    db = x.db("CREATE TABLE t(id TEXT PRIMARY KEY, body)")
    while True:
        rows = [(str(uuid.UUID(int=x.random.getrandbits(128))), "body" * 20) for _ in range(n)]
        yield partial(
            each, map(partial(many, db, "INSERT INTO t VALUES (?, ?)"), [rows[at : at + 500] for at in range(0, n, 500)])
        )


@case(20000, "value")
def in_list(x: Side, n: int) -> Rounds:
    db, values = x.db(*items(20000)), [key for (key,) in keys(n, 20000)]
    yield from always(lambda: count(db, f"SELECT count(*) FROM item WHERE id IN (?{', ?' * (n - 1)})", [values] * 3))


@case(10000, "row")
def values_list(x: Side, n: int) -> Rounds:
    db = x.db(*items(1))
    for turn in itertools.count():
        sql = "INSERT INTO item(kind, name) VALUES " + ", ".join(f"({at}, 'item {turn}')" for at in range(n))
        yield partial(committed, db, sql)


@case(1000, "query")
def new_texts(x: Side, n: int) -> Rounds:
    db, numbers = x.db(*items(1000)), itertools.count()
    yield from always(
        lambda: sum(count(db, f"SELECT * FROM item WHERE id = {key} AND kind > -{next(numbers)}") for (key,) in keys(n))
    )


@case(1000, "row")
def new_texts_insert(x: Side, n: int) -> Rounds:
    db, numbers = x.db(*items(1)), itertools.count()

    def work() -> None:
        for _ in range(n):
            db.execute(ADD.replace("?", str(next(numbers))))
        db.commit()

    yield from always(work)


@case(2000, "query")
def statements_120(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))
    yield from always(lambda: sum(count(db, f"SELECT name, {at % 120} FROM item WHERE id = ?", [(7,)]) for at in range(n)))


@case(500, "error")
def duplicates(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))

    def work() -> None:
        db.execute(ADD, (0,))
        for key in keys(n):
            with suppress(x.module.IntegrityError):
                db.execute("INSERT INTO item(id) VALUES (?)", key)
        db.commit()

    yield from always(work)


@case(200, "commit")
def transaction_block(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))

    def work() -> None:
        for key in keys(n):
            with db if x.is_plain else db.transaction():
                if x.is_plain:
                    db.execute("BEGIN IMMEDIATE")
                count(db, BY_KEY, [key])
                db.execute("UPDATE item SET kind = kind + 1 WHERE id = ?", key)

    yield from always(work)


@case(1000, "block")
def read_only_block(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))

    def work() -> None:
        for key in keys(n):
            with db if x.is_plain else db.transaction(read_only=True):
                if x.is_plain:
                    db.execute("BEGIN")
                count(db, BY_KEY, [key] * 2)

    yield from always(work)
