"""dqlitepy with the wheel's corrections. The baseline of `corrected-*` is dqlitepy without them, on the same library."""

from contextlib import closing
from importlib import import_module
from typing import Any

from . import Rounds, always, case
from .data import BY_KEY, items, keys, series
from .side import Side, free_port

PAIRS = "CREATE TABLE pair(a, b)"


def connector(x: Side, *script: str) -> Any:
    """Returns a function that connects. Unless it is a follower, the side gets a node with dqlitepy's defaults."""
    package = "dqlitepy" if x.is_plain else "corrected"
    if is_follower := "cluster" in x.keys:
        place = x.keys["address"], x.keys["dir"]
    else:
        place = f"127.0.0.1:{free_port()}", f"{x.folder}/node"
    node, dbapi = import_module(package).Node(*place), import_module(f"{package}.dbapi")
    node.start()
    x.stack.callback(node.close if is_follower else node.stop)
    node.open_db(x.name)
    node.exec(";".join(script))
    return lambda: dbapi.connect(node, x.name)


@case(2000, "query")
def corrected_by_key(x: Side, n: int) -> Rounds:
    cursor, some = connector(x, *items(3000))().cursor(), keys(n, 3000)
    yield from always(lambda: sum(len(cursor.execute(BY_KEY, key).fetchall()) for key in some))


@case(2000, "query")
def corrected_node_by_key(x: Side, n: int) -> Rounds:
    query, texts = connector(x, *items(3000))().node.query, [BY_KEY.replace("?", str(key)) for (key,) in keys(n, 3000)]
    yield from always(lambda: sum(len(query(text)) for text in texts))


@case(500, "connection")
def corrected_connect(x: Side, n: int) -> Rounds:
    connect = connector(x, *items(1000))

    def request(key: tuple[int]) -> int:
        with closing(connect()) as db:
            return len(db.cursor().execute(BY_KEY, key).fetchall())

    yield from always(lambda: sum(map(request, keys(n))))


@case(20_000, "row")
def corrected_values(x: Side, n: int) -> Rounds:
    cursor = connector(x, PAIRS)().cursor()
    sql = "INSERT INTO pair VALUES " + ", ".join(f"({at}, 'item {at}')" for at in range(n))
    yield from always(lambda: cursor.execute(sql).rowcount)


@case(20_000, "statement")
def corrected_script(x: Side, n: int) -> Rounds:
    cursor = connector(x, PAIRS)().cursor()
    sql = ";\n".join(["BEGIN", *(f"INSERT INTO pair VALUES ({at}, 'item {at}')" for at in range(n)), "COMMIT"])
    yield from always(lambda: cursor.execute(sql).description)


@case(50_000, "row")
def corrected_datetimes(x: Side, n: int) -> Rounds:
    fill = f"INSERT INTO event SELECT i, datetime(1700000000 + i * 61, 'unixepoch') FROM {series(n)}"
    cursor = connector(x, "CREATE TABLE event(id INTEGER PRIMARY KEY, at DATETIME)", fill)().cursor()
    yield from always(lambda: cursor.execute("SELECT * FROM event").fetchall()[-1])


@case(2000, "query")
def node_by_key(x: Side, n: int) -> Rounds:
    _, query, _ = x.node(*items(3000))
    yield from always(lambda: sum(len(query(f"SELECT * FROM item WHERE id = {key}")) for (key,) in keys(n, 3000)))


@case(50, "blob")
def node_blob_read(x: Side, n: int) -> Rounds:
    """dqlitepy returns a blob as a string, so the baseline decodes it too."""
    _, query, _ = x.node("CREATE TABLE file(body)", f"INSERT INTO file SELECT randomblob(100000) FROM {series(10)}")

    def read(key: int) -> bool:
        body = query(f"SELECT body FROM file WHERE rowid = {key}")[0]["body"]
        return bool(body.decode("utf-8", "surrogateescape") if x.is_plain else body)

    yield from always(lambda: sum(read(key) for (key,) in keys(n, 10)))


def inserting(x: Side, n: int, *, on_node: bool) -> Rounds:
    run, _, db = x.node(*items(1))
    cursor, rows = db.cursor(), [(at, f"item {at}", at / 8) for at in range(n)]
    control = run if on_node else cursor.execute

    def work() -> None:
        control("BEGIN")
        cursor.executemany("INSERT INTO item(kind, name, price) VALUES (?, ?, ?)", rows)
        control("COMMIT")

    yield from always(work)


@case(5000, "row")
def node_executemany(x: Side, n: int) -> Rounds:
    yield from inserting(x, n, on_node=False)


@case(5000, "row")
def node_begin_executemany(x: Side, n: int) -> Rounds:
    yield from inserting(x, n, on_node=True)
