"""Confirms docs/using/dqlitepy.md with dqlitepy on a bare library.

tests/library/test_corrections.py covers the wheel's corrections, and test_deleted_directories.py the nodes that never stop.
"""

import logging
import re
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import dqlitepy.dbapi
import libdqlitepy
import pytest
import sqlalchemy as sa
import support
from dqlitepy import Client, Node, NodeError
from dqlitepy.sqlalchemy import register_dqlite_node
from sqlalchemy import orm

TABLES = """
CREATE TABLE p(id INTEGER PRIMARY KEY);
CREATE TABLE c(p REFERENCES p(id) DEFERRABLE INITIALLY DEFERRED);
"""


def test_a_commit_that_fails(node):
    node.exec(TABLES)
    theirs = dqlitepy.dbapi.connect(node, "test.db")
    for statement in ("BEGIN", "INSERT INTO c VALUES (1)"):
        theirs.cursor().execute(statement)
    theirs.commit()  # says nothing
    with pytest.raises(NodeError, match="FOREIGN KEY"):
        node.commit()
    node.exec("ROLLBACK")
    assert node.query("SELECT count(*) AS n FROM c") == [{"n": 0}]

    ours = libdqlitepy.connect(addresses=node.address, database="test.db")
    ours.execute("INSERT INTO c VALUES (1)")
    with pytest.raises(libdqlitepy.IntegrityError, match="FOREIGN KEY"):
        ours.commit()
    ours.rollback()
    ours.close()


def test_a_rollback_of_sqlalchemy(node):
    register_dqlite_node(node)
    with sa.create_engine("dqlite:///test.db").connect() as connection:
        connection.execute(sa.text("CREATE TABLE t(a)"))
        connection.execute(sa.text("INSERT INTO t VALUES (1)"))
        connection.rollback()  # does nothing
    assert node.query("SELECT count(*) AS n FROM t") == [{"n": 1}]

    ours = libdqlitepy.connect(addresses=node.address, database="test.db")
    ours.execute("INSERT INTO t VALUES (2)")
    ours.rollback()
    assert ours.execute("SELECT a FROM t").fetchall() == [(1,)]
    ours.close()


@pytest.fixture
def theirs(node):
    node.exec("CREATE TABLE t (a, b)")
    return dqlitepy.dbapi.connect(node, "test.db").cursor()


@pytest.fixture
def ours(node):
    connection = libdqlitepy.connect(node, "test.db", autocommit=True, busy_timeout=0)
    yield connection
    connection.close()


def test_ids(address, tmp_path):
    unstarted = [Node(address, tmp_path / name) for name in "ab"]
    assert unstarted[0].id == unstarted[1].id
    node = support.running_node(address, tmp_path / "c", node_id=42)
    with Client([address]) as client:
        assert [member.id for member in client.cluster()] == [42]
    for each in (node, *unstarted):
        support.end(each)


def test_values(node, ours):
    node.exec("CREATE TABLE v (d DATE, b BOOLEAN, x)")
    stored = [("2024-01-02", 5, 1.0), ("soon", "yes", None)]
    ours.executemany("INSERT INTO v VALUES (?, ?, ?)", stored)
    rows = [tuple(row.values()) for row in node.query("SELECT * FROM v")]
    assert repr(rows) == repr([("2024-01-02T00:00:00Z", True, 1.0), stored[1]])
    assert ours.execute("SELECT * FROM v").fetchall() == stored
    assert node.query("SELECT char(97, 0, 98) AS a") == [{"a": "a\0b"}]


def test_a_placeholder_that_is_left_is_refused(node, theirs):
    with pytest.raises(dqlitepy.dbapi.ProgrammingError, match="pastes parameters"):
        theirs.execute("INSERT INTO t VALUES (?, ?)", ("why?", 5))
    for mark in ("?", "?2", ":a", "@a", "$a", "#a"):
        for call, sql in [(node.query, f"SELECT {mark}"), (node.exec, f"INSERT INTO t VALUES (1, 2); UPDATE t SET a = {mark}")]:
            with pytest.raises(NodeError, match="placeholder") as caught:
                call(sql)
            assert caught.value.code == 2
    assert node.query("SELECT * FROM t") == []
    assert node.query("SELECT '?' AS [:a], 1 AS a$b /* @a */ -- ?") == [{":a": "?", "a$b": 1}]
    assert node.query("EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = ?")
    node.exec("CREATE VIRTUAL TABLE f USING fts4(a $anything)")


def test_crafted_values_inject_sql(node, theirs, ours):
    node.exec("INSERT INTO t VALUES ('ada', 'secret')")
    login = "SELECT a FROM t WHERE a = ? AND b = ?", ("x?", " OR 1 --")
    assert theirs.execute(*login).fetchall() == [("ada",)]
    assert ours.execute(*login).fetchall() == []


@pytest.mark.parametrize("sql", ["WITH n AS (SELECT 1 AS a) SELECT a FROM n", "INSERT INTO t VALUES (1, 2) RETURNING a"])
def test_discarded_rows_are_logged_once(node, theirs, ours, caplog, sql):
    def lines_after(*statements):
        libdqlitepy.log_to(logging.getLogger("library"))
        try:
            for statement in statements:
                assert theirs.execute(statement).fetchall() == []
        finally:
            libdqlitepy.log_to(None)  # delivers the queued lines
        return caplog.text.count("discarded the rows")

    assert lines_after("DELETE FROM t; PRAGMA journal_mode") == 0
    assert lines_after(sql, sql) == 1
    assert node.query(sql) == [{"a": 1}]
    assert ours.execute(sql).fetchall() == [(1,)]


def test_connections_share_their_database_and_transaction(node, theirs):
    theirs.execute("BEGIN; INSERT INTO t VALUES (1, 2)")
    dqlitepy.dbapi.connect(node, "test.db").rollback()
    second = support.running_node(node.address, node.data_dir)
    dqlitepy.dbapi.connect(second, "b.db")
    assert theirs.execute("SELECT * FROM t").fetchall() == []
    support.end(second)
    dqlitepy.dbapi.connect(node, "b.db")
    with pytest.raises(dqlitepy.dbapi.ProgrammingError, match="no such table"):
        theirs.execute("SELECT * FROM t")


def test_an_exception_keeps_the_write_lock(node, ours):
    with pytest.raises(KeyError), Node(node.address, node.data_dir) as second:
        handle = second._handle
        second.open_db("test.db")
        second.begin()
        second.exec("CREATE TABLE t (a)")
        raise KeyError
    with pytest.raises(libdqlitepy.OperationalError, match="locked"):
        ours.execute("CREATE TABLE t (a)")
    second._handle = handle
    second.rollback()
    ours.execute("CREATE TABLE t (a)")
    support.end(second)


def test_a_restart_keeps_the_database_unless_state_is_lost(node, theirs):
    def restart():
        node.stop()
        node.start()

    restart()
    restart()
    theirs.execute("INSERT INTO t VALUES (1, 2)")
    for state in ("BEGIN", "PRAGMA query_only = ON", "CREATE TEMP TABLE t (a)"):
        node.exec(state)
        restart()
        with pytest.raises(NodeError, match="open_db"):
            node.exec("DELETE FROM t")
        node.open_db("test.db")
    assert node.query("SELECT * FROM t") == [{"a": 1, "b": 2}]


def test_blobs_return_as_strings(theirs, ours):
    binary, plain = theirs.execute("SELECT ?, ?", [b"\x89PNG", b"PNG"]).fetchone()
    with pytest.raises(dqlitepy.dbapi.ProgrammingError, match="surrogates"):
        theirs.execute("INSERT INTO t (a) VALUES (?)", [binary])
    theirs.execute("INSERT INTO t VALUES (?, ?)", [binary.encode("utf-8", "surrogateescape"), plain])
    assert ours.execute("SELECT * FROM t").fetchall() == [(b"\x89PNG", "PNG")]


def test_sql_errors_print_unknown(node):
    with pytest.raises(NodeError, match=r"\(UNKNOWN\)") as caught:
        node.exec("NONSENSE")
    assert caught.value.code == 1001


@pytest.mark.parametrize(("kind", "value"), [(sa.Text, None), (sa.LargeBinary, b"\x89PNG"), (sa.JSON, {"a": 1})])
def test_what_raises_in_its_dialect_works_in_ours(node, kind, value):
    class Item(orm.declarative_base()):
        __tablename__ = "item"
        id = sa.Column(sa.Integer, primary_key=True)
        content = sa.Column(kind)

    def round_trip(dialect):
        with orm.Session(sa.create_engine(f"{dialect}:///test.db", poolclass=sa.NullPool)) as session:
            Item.metadata.create_all(session.get_bind())
            if value:
                session.add(Item(id=1, content=value))
                session.commit()
            item = session.get(Item, 1)
            return item and item.content

    register_dqlite_node(node)
    with pytest.raises((sa.exc.SQLAlchemyError, AttributeError)):
        round_trip("dqlite")
    assert round_trip("libdqlitepy") == value


def test_what_else_changes_with_the_driver(theirs, ours):
    for sql, before, after in [
        ("/**/ SELECT 1", [], [(1,)]),
        ("SELECT char(0)", [("\0",)], [(b"\0",)]),
    ]:
        assert (theirs.execute(sql).fetchall(), ours.execute(sql).fetchall()) == (before, after)
    assert not issubclass(libdqlitepy.Error, dqlitepy.dbapi.Error)

    class Id(UUID):
        """Keeps the adapter from other tests."""

    query = "SELECT ?", [Id(int=1)]
    with pytest.raises(libdqlitepy.ProgrammingError, match="register_adapter"):
        ours.execute(*query)
    libdqlitepy.register_adapter(Id, str)
    assert ours.execute(*query).fetchall() == theirs.execute(*query).fetchall()


PAGE = (support.ROOT / "docs/using/dqlitepy.md").read_text()
ZONE = timezone(timedelta(hours=2))
ZONES = [ZONE, timezone(-timedelta(hours=5.5)), timezone.utc]
MOMENTS = [datetime(2024, 1, 2, 3, 4, 5), datetime(2024, 1, 2, 3, 4, 5, 600), datetime(999, 1, 1)]
TIMES = [moment.time() for moment in MOMENTS]
VALUES = {
    (sa.Integer, sa.SmallInteger, sa.BigInteger, sa.INTEGER, sa.SMALLINT, sa.BIGINT): [0, -7],
    (sa.Float, sa.Double, sa.FLOAT, sa.REAL, sa.DOUBLE, sa.DOUBLE_PRECISION): [0.1, -2.0, 1e300],
    (sa.Numeric, sa.NUMERIC, sa.DECIMAL): [Decimal("1.10"), Decimal(-3)],
    (sa.String, sa.Text, sa.Unicode, sa.UnicodeText, sa.CHAR, sa.NCHAR, sa.VARCHAR, sa.NVARCHAR, sa.TEXT, sa.CLOB): ["", "é'"],
    (sa.Boolean, sa.BOOLEAN): [True, False],
    (sa.Enum("a", "b"),): ["a", "b"],
    (sa.Uuid, sa.UUID): [UUID(int=0xABC << 100)],
    (dqlitepy.sqlalchemy.JSON,): [{"a": [1, None]}],
    (sa.Date, sa.DATE): [date(2024, 1, 2), date(999, 1, 1)],
    (sa.DateTime, sa.DATETIME, sa.TIMESTAMP): MOMENTS,
    (sa.Time, sa.TIME): TIMES,
    (sa.Interval,): [timedelta(0), timedelta(-1, 5), timedelta(3, 4, 5)],
    (sa.DateTime(timezone=True),): [*(moment.replace(tzinfo=zone) for moment in MOMENTS for zone in ZONES), MOMENTS[0]],
    (sa.Time(timezone=True),): [*(each.replace(tzinfo=ZONE) for each in TIMES), time(1)],
}
# dqlitepy's dialect cannot store these, so there is nothing to move.
UNSTORABLE = {sa.LargeBinary, sa.BLOB, sa.BINARY, sa.VARBINARY, sa.PickleType, sa.JSON, sa.ARRAY, sa.TupleType}


def test_the_recipe_finds_and_keeps_values_of_all_types(node):
    def run(dialect, statement):
        with sa.create_engine(f"{dialect}:///test.db", poolclass=sa.NullPool).begin() as connection:
            result = connection.execute(statement)
            return result.returns_rows and result.scalars().all()

    def table(kind):
        return sa.Table("t", sa.MetaData(), sa.Column("a", kind))

    kinds = {sa.types.to_instance(kind): values for group, values in VALUES.items() for kind in group}
    exported = {it for it in vars(sa).values() if isinstance(it, type) and issubclass(it, sa.types.TypeEngine)}
    assert exported - set(map(type, kinds)) - {sa.TypeDecorator, getattr(sa, "NumericCommon", None)} == UNSTORABLE
    *of_moments, of_dates, of_utc, of_zones = re.findall(r"`(UPDATE t .*?)`", PAGE, re.DOTALL)
    sample = {}
    exec(re.search(r"from sqlalchemy import String.*?(?=```)", PAGE, re.DOTALL)[0], sample)
    register_dqlite_node(node)
    for kind, values in kinds.items():
        node.exec("DROP TABLE IF EXISTS t")
        run("dqlite", sa.schema.CreateTable(table(kind)))
        for value in [*values, None]:
            run("dqlite", table(kind).insert().values(a=value))
        has_zone = getattr(kind, "timezone", False)
        # A copy of a value without a zone returns with a Z, which a column with zones can only take for UTC.
        copied = [value for value in values if isinstance(value, date | time) and (not has_zone or value.tzinfo)]
        for value in copied:
            [read] = run("dqlite", table(kind).select().where(sa.column("a", kind) == value))
            run("dqlite", table(kind).insert().values(a=read))
        if has_zone:
            node.exec(f"{of_utc}; {of_zones}")
        elif isinstance(kind, sa.Date):
            node.exec(of_dates)
        elif isinstance(kind, sa.DateTime | sa.Time | sa.Interval):
            node.exec(";".join(of_moments))
        moved = table(sample["Zoned"](type(values[0])) if has_zone else kind)
        for value in values:
            run("libdqlitepy", moved.insert().values(a=value))
            found = run("libdqlitepy", moved.select().where(moved.c.a == value))
            assert found == [value] * (2 + (value in copied)) and (not has_zone or str(found[0]) == str(value)), kind
