"""Creates and fills the tables of workloads.py and busy_hosts.py."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from orm import POSTGRESQL_KEY, SQLITE_KEY

CUSTOMERS = 1000


class Dialect(NamedTuple):
    key: str
    text: Callable[[int], str]
    """Returns the expression for a text of this length."""


class Schema(NamedTuple):
    records_in_a_megabyte: int
    statements: Callable[[Dialect, int], Iterator[str]]
    violations: str = "SELECT 0"
    """A query that returns 0 if the transactions have left the data consistent."""


SQLITE = Dialect(SQLITE_KEY, lambda size: f"hex(randomblob({size // 2}))")
# PostgreSQL does not compress rows below 2 KB, so their content does not matter.
POSTGRESQL = Dialect(POSTGRESQL_KEY, lambda size: f"repeat('x', {size})")


def fill(table: str, values: str, count: int, step: int) -> Iterator[str]:
    for low in range(0, count, step):
        numbers = f"SELECT {low} UNION ALL SELECT n + 1 FROM numbers WHERE n < {min(count, low + step) - 1}"
        yield f"WITH RECURSIVE numbers(n) AS ({numbers}) INSERT INTO {table} SELECT {values} FROM numbers"


def bank(_: Dialect, records: int) -> Iterator[str]:
    for table, count in {"account": records, "teller": records // 10_000, "branch": records // 100_000}.items():
        filler = repr(" " * 84) if table == "account" else "NULL"
        yield f"CREATE TABLE {table}(id INTEGER PRIMARY KEY, branch INT, balance INT, filler CHAR(84))"
        yield from fill(table, f"n, n / 100000, 0, {filler}", count, 20_000)
    yield "CREATE TABLE history(teller INT, branch INT, account INT, amount INT, at TIMESTAMP)"


def shop(dialect: Dialect, records: int) -> Iterator[str]:
    """The bank, a stock, and the tables of tests/run/orm_requests.py. SQLAlchemy's keys have no AUTOINCREMENT."""
    key = dialect.key.removesuffix(" AUTOINCREMENT")
    yield from bank(dialect, records)
    yield "CREATE TABLE stock(id INTEGER PRIMARY KEY, amount INT); CREATE TABLE customer(id INTEGER PRIMARY KEY, visits INT)"
    yield from fill("stock", "n, 0", 10_000, 10_000)
    yield from fill("customer", "n + 1, 0", CUSTOMERS, CUSTOMERS)
    yield f"CREATE TABLE purchase(id {key}, customer INT REFERENCES customer); CREATE INDEX by_customer ON purchase(customer)"
    yield f"CREATE TABLE line(id {key}, purchase INT REFERENCES purchase, article TEXT)"
    yield "CREATE INDEX by_purchase ON line(purchase)"


def users(dialect: Dialect, records: int) -> Iterator[str]:
    yield f"CREATE TABLE record(name TEXT PRIMARY KEY, {', '.join(f'f{n} TEXT' for n in range(10))})"
    yield from fill("record", "'user' || (1000000000 + n)" + f", {dialect.text(100)}" * 10, records, 1500)


def revisions(dialect: Dialect, records: int) -> Iterator[str]:
    yield f"CREATE TABLE revision(id {dialect.key}, name TEXT, deleted INT, previous INT, value TEXT, former TEXT)"
    yield "CREATE UNIQUE INDEX successor ON revision(name, previous)"
    for number, columns in enumerate(("name", "name, id", "id, deleted", "previous")):
        yield f"CREATE INDEX i{number} ON revision({columns})"
    values = f"'/registry/pods/default/p' || (1000000000 + n), 0, 0, {dialect.text(900)}, {dialect.text(900)}"
    yield from fill("revision(name, deleted, previous, value, former)", values, records, 1000)


def wide(dialect: Dialect, records: int) -> Iterator[str]:
    columns = [f"c{number}" for number in range(1, 32)]
    yield f"CREATE TABLE wide(id {dialect.key}, {', '.join(f'{column} varchar(40) NOT NULL' for column in columns)})"
    yield "CREATE INDEX wide_c1 ON wide(c1)"
    yield from fill(f"wide({', '.join(columns)})", ", ".join([dialect.text(10)] * len(columns)), records, 5000)


BANK = Schema(10_000, bank, "SELECT (SELECT sum(balance) FROM account) - (SELECT coalesce(sum(amount), 0) FROM history)")
SHOP = Schema(BANK.records_in_a_megabyte, shop, BANK.violations)
USERS = Schema(720, users)
REVISIONS = Schema(448, revisions)
WIDE = Schema(2560, wide)
