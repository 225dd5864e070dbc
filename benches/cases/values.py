"""Values of all sizes and shapes, through the Python driver."""

import decimal

from . import Rounds, always, case
from .data import ADD, BY_KEY, WIDE, committed, count, items, keys, many, series, together, words
from .side import Side


@case(3000, "query")
def by_key(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000))
    yield from always(lambda: count(db, BY_KEY, keys(n)))


@case(200, "commit")
def insert_commit(x: Side, n: int) -> Rounds:
    db = x.db(*items(1000), "CREATE INDEX by_kind ON item(kind)")
    yield from always(lambda: committed(db, ADD, keys(n)))


@case(100, "blob")
def blob_100k_write(x: Side, n: int) -> Rounds:
    db, blobs = x.db("CREATE TABLE file(body)"), [(x.random.randbytes(100_000),) for _ in range(n)]
    yield from always(lambda: committed(db, "INSERT INTO file VALUES (?)", blobs))


@case(300, "blob")
def blob_100k_read(x: Side, n: int) -> Rounds:
    db = x.db("CREATE TABLE file(body)", f"INSERT INTO file SELECT randomblob(100000) FROM {series(30)}")
    yield from always(lambda: count(db, "SELECT body FROM file WHERE rowid = ?", keys(n, 30)))


@case(50, "MB", is_alone=True)
def blob_50m_write(x: Side, n: int) -> Rounds:
    db, blob = x.db("CREATE TABLE file(body)"), x.random.randbytes(n * 10**6)
    yield lambda: committed(db, "INSERT INTO file VALUES (?)", [(blob,)])


@case(50, "MB", is_alone=True)
def blob_50m_read(x: Side, n: int) -> Rounds:
    db = x.db("CREATE TABLE file(body)", f"INSERT INTO file VALUES (randomblob({n * 10**6}))")
    yield from always(lambda: len(db.execute("SELECT body FROM file").fetchone()[0]))


@case(1000, "query")
def text_30k_read(x: Side, n: int) -> Rounds:
    db = x.db("CREATE TABLE page(body)")
    many(db, "INSERT INTO page VALUES (?)", [(words(x, 8000) + " é",) for _ in range(20)])
    yield from always(lambda: count(db, "SELECT body FROM page WHERE rowid = ?", keys(n, 20)))


@case(1000, "row")
def wide_insert(x: Side, n: int) -> Rounds:
    db, row = x.db(WIDE), [at if at % 2 else f"text {at}" for at in range(200)]
    yield from always(lambda: together(db, f"INSERT INTO wide VALUES (NULL{', ?' * 200})", [row] * n))


@case(1000, "query")
def wide_by_key(x: Side, n: int) -> Rounds:
    db = x.db(WIDE, f"INSERT INTO wide SELECT i{', i, hex(i)' * 100} FROM {series(1000)}")
    yield from always(lambda: count(db, "SELECT * FROM wide WHERE id = ?", keys(n)))


@case(2000, "query")
def page_of_50(x: Side, n: int) -> Rounds:
    db = x.db(*items(2000))
    yield from always(lambda: count(db, "SELECT * FROM item WHERE id > ? ORDER BY id LIMIT 50", keys(n)))


@case(100, "query")
def first_of_many(x: Side, n: int) -> Rounds:
    db = x.db(*items(20000))
    yield from always(lambda: [db.execute("SELECT * FROM item WHERE id > ?", key).fetchone()[0] for key in keys(n)][-1])


@case(200_000, "row of the table")
def first_in_transaction(x: Side, n: int) -> Rounds:
    db = x.db(*items(n))
    db.execute("BEGIN")
    yield from always(lambda: [db.execute("SELECT * FROM item WHERE id > ?", key).fetchone()[0] for key in keys(3)][-1])


@case(20000, "row")
def nested_loop(x: Side, n: int) -> Rounds:
    db = x.db(*items(n))
    yield from always(lambda: sum(count(db, BY_KEY, [row[:1]]) for row in db.execute("SELECT * FROM item") if row[0] % 10 == 0))


@case(50000, "row")
def row_by_name(x: Side, n: int) -> Rounds:
    db = x.db(*items(n))
    db.row_factory = x.module.Row
    yield from always(lambda: sum(row["id"] + row["kind"] + len(row["note"]) for row in db.execute("SELECT * FROM item")))


@case(2000, "row")
def row_to_dict(x: Side, n: int) -> Rounds:
    db = x.db(f"CREATE TABLE t AS SELECT {', '.join(f'i + {at} AS column_{at}' for at in range(30))} FROM {series(n)}")
    db.row_factory = x.module.Row
    yield from always(lambda: len([dict(row) for row in db.execute("SELECT * FROM t")]))


@case(20000, "row")
def converters(x: Side, n: int) -> Rounds:
    x.module.register_converter("MONEY", lambda raw: decimal.Decimal(raw.decode()))
    db = x.db(
        "CREATE TABLE t(id INT, a, b, c, d, e, price MONEY)",
        f"INSERT INTO t SELECT i, i, i, 'c', 'd', 'e', i / 4.0 FROM {series(n)}",
        detect_types=x.module.PARSE_DECLTYPES,
    )
    yield from always(lambda: count(db, "SELECT * FROM t"))


@case(2000, "query")
def converters_by_key(x: Side, n: int) -> Rounds:
    x.module.register_converter("MONEY", lambda raw: decimal.Decimal(raw.decode()))
    db = x.db(*items(1000), "ALTER TABLE item ADD cost MONEY DEFAULT 5", detect_types=x.module.PARSE_DECLTYPES)
    yield from always(lambda: count(db, BY_KEY, keys(n)))
