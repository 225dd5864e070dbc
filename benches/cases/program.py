"""The commands of the program, beside those of SQLite's tools."""

import itertools
from functools import partial

from . import Rounds, always, case
from .data import ADD, committed, each, items, tables
from .side import PROGRAM, Side


@case(100_000, "row")
def shell_import(x: Side, n: int) -> Rounds:
    x.db(*items(1))
    with open(f"{x.folder}/rows.csv", "w") as file:
        file.writelines(["kind,name,price,note\n", *(f'{at},"Müller, {at}",{at / 8},a plain note\n' for at in range(n))])
    for at in itertools.count():
        yield partial(each, map(x.shell, [f".import --csv rows.csv t{at}"]))


@case(100_000, "row")
def shell_dump(x: Side, n: int) -> Rounds:
    x.db(*items(n))
    yield from always(lambda: x.shell(".dump").count(b"INSERT"))


@case(100_000, "row")
def shell_csv(x: Side, n: int) -> Rounds:
    x.db(*items(n))
    yield from always(lambda: x.shell(".mode csv", "SELECT * FROM item").count(b"\n"))


@case(300, "table")
def shell_read(x: Side, n: int) -> Rounds:
    x.db("CREATE TABLE first(a)")
    with open(f"{x.folder}/dump.sql", "w") as file:
        rows = (
            f"INSERT INTO t{at} VALUES({key},NULL,'name {key}','2020-01-01','a body')" for at in range(n) for key in range(50)
        )
        file.write(";\n".join(["PRAGMA foreign_keys=OFF", "BEGIN TRANSACTION", *tables(n), *rows, "COMMIT;\n"]))
    yield lambda: len(x.shell(".read dump.sql"))


@case(50_000, "row")
def shell_one_line(x: Side, n: int) -> Rounds:
    """A script without line ends."""
    x.db(*items(1))
    with open(f"{x.folder}/line.sql", "w") as file:
        file.write(";".join(["BEGIN", *(ADD.replace("?", str(at)) for at in range(n)), "COMMIT;\n"]))
    yield from always(lambda: len(x.shell(".read line.sql")))


@case(1, "command")
def shell_start(x: Side, n: int) -> Rounds:
    x.db(*items(10))
    yield from always(lambda: len(x.shell("SELECT id FROM item")))


@case(300_000, "row")
def backup(x: Side, n: int) -> Rounds:
    x.db(*items(n))
    for at in itertools.count():
        command = (
            ("sqlite3", x.path, f".backup b{at}")
            if x.is_plain
            else (PROGRAM, "backup", x.keys["address"], f"b{at}", "--database", x.name)
        )
        yield partial(each, itertools.starmap(x.program, [command]))


@case(300_000, "row", is_alone=True)
def restore(x: Side, n: int) -> Rounds:
    x.db(*items(n))
    x.shell(".backup copy")
    x.db("DROP TABLE item")
    yield partial(each, map(x.shell, [".restore copy"]))


@case(100_000, "row")
def diff(x: Side, n: int) -> Rounds:
    db = x.db(*items(n))
    x.shell(".backup before")
    committed(db, "UPDATE item SET kind = -1 WHERE id % 3 = 0")
    x.shell(".backup after")
    command = ("sqldiff", "before", "after") if x.is_plain else (PROGRAM, "diff", "before", "after", "--sql")
    yield from always(lambda: x.program(*command).count(b"kind") > n // 4)
