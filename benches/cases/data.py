"""The tables, statements and loops that several cases use."""

from collections.abc import Iterable, Iterator
from typing import Any

from .side import Side

BY_KEY = "SELECT * FROM item WHERE id = ?"
ADD = "INSERT INTO item(kind, name, price, note) VALUES (?, 'new', 1.5, 'a note')"
WIDE = f"CREATE TABLE wide(id INTEGER PRIMARY KEY, {', '.join(f'c{at}' for at in range(200))})"


def series(n: int) -> str:
    return f"(WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {n}) SELECT i FROM s)"


def items(n: int, width: int = 40) -> tuple[str, str]:
    values = f"i, i * 7919 % 1000, 'item ' || (i * 104729 % 1000003), i / 8.0, printf('%.{width}c', 'n')"
    return (
        "CREATE TABLE item(id INTEGER PRIMARY KEY NOT NULL, kind INT, name TEXT, price REAL, note TEXT)",
        f"INSERT INTO item SELECT {values} FROM {series(n)}",
    )


def tables(n: int) -> Iterator[str]:
    for at in range(n):
        columns = f"id INTEGER PRIMARY KEY, parent INT REFERENCES t{at // 2}, name TEXT NOT NULL, at DATETIME, body TEXT"
        yield f"CREATE TABLE t{at}({columns})"
        yield f"CREATE INDEX t{at}_parent ON t{at}(parent)"


def words(x: Side, length: int) -> str:
    return " ".join(f"w{int(x.random.paretovariate(0.5)) % 50000}" for _ in range(length))


def keys(n: int, end: int = 1000) -> list[tuple[int]]:
    return [(1 + at * 31 % end,) for at in range(n)]


def each(results: Iterable[object]) -> None:
    """Exhausts a generator and discards its results, which may differ between the sides."""
    for _ in results:
        pass


def committed(db: Any, sql: str, sets: Iterable[object] = ((),)) -> None:
    """Runs each set of values in a transaction of its own."""
    for values in sets:
        db.execute(sql, values)
        db.commit()


def together(db: Any, sql: str, sets: Iterable[object]) -> None:
    """Runs each set of values in a call of its own, and commits once."""
    for values in sets:
        db.execute(sql, values)
    db.commit()


def many(db: Any, sql: str, sets: Iterable[object]) -> None:
    db.executemany(sql, sets)
    db.commit()


def count(db: Any, sql: str, sets: Iterable[object] = ((),)) -> int:
    return sum(len(db.execute(sql, values).fetchall()) for values in sets)
