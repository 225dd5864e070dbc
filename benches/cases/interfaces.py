"""C, the extension and Django."""

import itertools
from contextlib import closing
from functools import partial
from importlib import import_module

from . import Rounds, always, case
from .data import ADD, BY_KEY, committed, count, items, keys, series, tables
from .side import Side


@case(10000, "query")
def c_by_key(x: Side, n: int) -> Rounds:
    repeat, _ = x.c(*items(n))
    yield from always(lambda: repeat(BY_KEY, 1, n))


@case(200_000, "row")
def c_scan(x: Side, n: int) -> Rounds:
    repeat, _ = x.c(*items(n))
    yield from always(lambda: repeat("SELECT * FROM item WHERE id > ?", 0, 1))


@case(5000, "row")
def c_loop_insert(x: Side, n: int) -> Rounds:
    repeat, script = x.c(*items(1))
    yield from always(lambda: script("BEGIN") + repeat(ADD, 0, n) + script("COMMIT"))


@case(5000, "query")
def c_read_in_transaction(x: Side, n: int) -> Rounds:
    repeat, script = x.c(*items(n))
    yield from always(lambda: script("BEGIN IMMEDIATE") + repeat(BY_KEY, 1, n) + script("COMMIT"))


@case(200, "commit")
def ext_insert_commit(x: Side, n: int) -> Rounds:
    db = x.extension(*items(1000), "CREATE INDEX by_kind ON item(kind)")
    yield from always(lambda: committed(db, ADD, keys(n)))


@case(50, "blob")
def ext_blob_write(x: Side, n: int) -> Rounds:
    db, blobs = x.extension("CREATE TABLE file(body)"), [(x.random.randbytes(100_000),) for _ in range(n)]
    yield from always(lambda: committed(db, "INSERT INTO file VALUES (?)", blobs))


@case(200_000, "row", is_alone=True)
def ext_beyond_cache_join(x: Side, n: int) -> Rounds:
    db = x.extension(*items(n, 900))
    yield from always(lambda: count(db, f"SELECT sum(price) FROM {series(n // 10)} CROSS JOIN item ON id = 1 + i * 7919 % {n}"))


@case(200_000, "row")
def ext_create_index(x: Side, n: int) -> Rounds:
    db = x.extension(*items(n))
    for at in itertools.count():
        yield partial(committed, db, f"CREATE INDEX i{at} ON item(name)")


@case(100, "request")
def django_request(x: Side, n: int) -> Rounds:
    """With Django's default, a connection for each request."""
    from django.db import transaction

    connection = x.django(*items(1000), *tables(20))
    count(x.db(), BY_KEY, keys(1))

    def work() -> None:
        for key in keys(n):
            with transaction.atomic(), connection.cursor() as cursor:
                cursor.execute("SELECT * FROM item WHERE id = %s", key).fetchall()
                cursor.execute("UPDATE item SET kind = kind + 1 WHERE id = %s", key)
            connection.close()

    yield from always(work)


@case(100, "connection")
def module_connect(x: Side, n: int) -> Rounds:
    """`libdqlitepy.sqlite3`, with a connection and a function for each request."""
    count(x.db(*items(1000), *tables(20)), BY_KEY, keys(1))
    module = import_module("sqlite3" if x.is_plain else "libdqlitepy.sqlite3")

    def request(key: tuple[int]) -> int:
        with closing(module.connect(x.path if x.is_plain else x.name, **x.keys)) as db:
            db.create_function("shout", 1, str.upper)
            return count(db, "SELECT shout(name) FROM item WHERE id = ?", [key])

    yield from always(lambda: sum(map(request, keys(n))))
