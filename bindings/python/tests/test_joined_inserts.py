"""New objects share an INSERT, and get what SQLAlchemy's own SQLite dialect gives them one by one.

DQLITEPY_TEST_MODELS=1000 compares more random models.
"""

import asyncio
import os
import random
import uuid

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects.sqlite import insert as upsert
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session, registry
from sqlalchemy.sql.compiler import InsertmanyvaluesSentinelOpts
from support import run_python
from support.seeds import chosen_seed

from libdqlitepy._dialect import joined_inserts as _joined_inserts

MODELS = int(os.environ.get("DQLITEPY_TEST_MODELS", "12"))
VALUES = [None, 0, -7, 2**62, 1.0, 2.5, "", "12", "1.0", "it's (?), é", b"\0\xff"]
TRIGGERS = [
    "BEFORE INSERT ON t BEGIN INSERT INTO log SELECT new.name, count(*) FROM t; END",
    "AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.name, (SELECT count(*) FROM t)); END",
    "AFTER INSERT ON t BEGIN UPDATE t SET v0 = (SELECT count(*) FROM t) WHERE id = new.id; END",
    "BEFORE INSERT ON t WHEN new.name LIKE '%3' BEGIN INSERT INTO t(name) VALUES (new.name || ' twin'); END",
    "BEFORE INSERT ON t WHEN new.name = '0 77' BEGIN SELECT RAISE(ABORT, 'refused'); END",
    "BEFORE INSERT ON t WHEN new.name = '1 77' BEGIN SELECT RAISE(IGNORE); END",
]


class Declared(sa.types.UserDefinedType):
    """Leaves all conversions to SQLite's affinity."""

    cache_ok = True

    def __init__(self, name):
        self.name = name

    def get_col_spec(self):
        return self.name


def random_table(rng, key):
    keys = {
        "random text": sa.Column("id", sa.Text, primary_key=True, server_default=sa.text("(hex(randomblob(9)))")),
        "random uuid": sa.Column("id", sa.Text, primary_key=True, default=lambda: uuid.uuid4().hex),
    }
    defaults = [
        sa.Column("constant", sa.Integer, server_default="5"),
        sa.Column("drawn", sa.Integer, default=lambda: rng.randrange(100)),
        sa.Column("computed", sa.Text, sa.Computed("name || '!'")),
        sa.Column("position", sa.Integer, default=sa.text("(SELECT count(*) FROM t)")),
        sa.Column("varying_token", sa.Integer, server_default=sa.text("(random())"), unique=True),
        sa.Column("varying_time", sa.DateTime, default=sa.func.now()),
    ]
    types = rng.choices(["INT", "REAL", "TEXT", "BLOB", "NUMERIC"], k=rng.choice([1, 3, 20]))
    return sa.Table(
        "t",
        sa.MetaData(),
        keys.get(key, sa.Column("id", sa.Integer, primary_key=True)),
        sa.Column("name", sa.Text, unique=True),
        *(sa.Column(f"v{at}", Declared(name), index=rng.random() < 0.2) for at, name in enumerate(types)),
        *(column for column in defaults if rng.random() < 0.3),
        sqlite_autoincrement=key == "autoincrement",
        sqlite_with_rowid=key not in keys or rng.random() < 0.5,
    )


def mapped(table):
    model = type("Model", (), {})
    registry().map_imperatively(model, table)
    return model


def history(connection, seed):
    """Fills a random model, and returns all that does not depend on SQLite's random numbers or the time."""
    rng = random.Random(seed)
    key = rng.choice(["rowid", "autoincrement", "random rowid", "random text", "random uuid"])
    table, run = random_table(rng, key), connection.exec_driver_sql
    varying = ["id"] * key.startswith("random") + [it.name for it in table.c if it.name.startswith("varying")]
    fixed = [it.name for it in table.c if it.name not in varying]
    run(f"PRAGMA reverse_unordered_selects = {rng.randrange(2)}")
    run("DROP TABLE IF EXISTS t")
    run("DROP TABLE IF EXISTS log")
    run("CREATE TABLE log(name, rows)")
    table.create(connection)
    for at, trigger in enumerate(rng.sample(TRIGGERS, rng.randrange(4))):
        run(f"CREATE TRIGGER trigger{at} {trigger}")
    if key == "random rowid":
        run(f"INSERT INTO t(id, name) VALUES ({2**63 - 1}, 'last')")
    connection.commit()

    model, seen = mapped(table), []
    for turn in range(3):
        names = [f"{turn} {number}" for number in rng.sample(range(200), rng.choice([2, 5, 20, 90]))]
        names += names[:1] * (rng.random() < 0.1)
        objects = [model(name=name, **{it: rng.choice(VALUES) for it in fixed if it[0] == "v"}) for name in names]
        if "id" in fixed and rng.random() < 0.3:
            rng.choice(objects).id = rng.randrange(1000)
        with Session(connection, expire_on_commit=False) as session:
            session.add_all(objects)
            try:
                session.commit()
            except (sa.exc.IntegrityError, sa.exc.InvalidRequestError, sa.orm.exc.FlushError) as error:
                seen.append(type(error))
                continue
            rows = {row.name: row for row in session.execute(sa.select(table).order_by("name"))}
            for it in objects:
                assert all(getattr(it, name) == getattr(rows[it.name], name) for name in varying), f"another row's, seed {seed}"
            seen += [repr([getattr(it, name) for name in fixed]) for it in [*objects, *rows.values()]]
    seen += run("SELECT * FROM log ORDER BY rowid").all()
    connection.rollback()
    return seen


def recorded_inserts(connection):
    statements = []

    @sa.event.listens_for(connection, "before_cursor_execute")
    def record(_connection, _cursor, statement, *_):
        if statement.startswith("INSERT"):
            statements.append(statement)

    return statements


def compare_models(ours, plain, seeds):
    our_inserts, their_inserts = recorded_inserts(ours), recorded_inserts(plain)
    for seed in seeds:
        assert history(ours, seed) == history(plain, seed), f"other results, seed {seed}"
    assert len(our_inserts) < len(their_inserts)


def connected(url, **options):
    return sa.create_engine(url, poolclass=sa.NullPool, **options).connect()


@pytest.fixture
def ours(node, database):
    with connected(f"libdqlitepy:///{database}?replay=yes", connect_args={"node": node}) as connection:
        yield connection


@pytest.fixture
def plain():
    with connected("sqlite://") as connection:
        if not connection.dialect.insert_returning:
            pytest.skip("this Python's SQLite has no RETURNING")
        yield connection


def test_random_models(ours, plain):
    compare_models(ours, plain, range(chosen_seed(1), chosen_seed(1) + MODELS))


def test_random_models_with_asyncio(node, database, plain):
    async def compare():
        engine = create_async_engine(f"libdqlitepy:///{database}", connect_args={"node": node}, poolclass=sa.NullPool)
        async with engine.connect() as ours:
            await ours.run_sync(compare_models, plain, range(chosen_seed(100_000), chosen_seed(100_000) + MODELS))

    asyncio.run(compare())


def test_random_models_on_another_sqlite(plain):
    """A leader of go-dqlite has the system's SQLite."""
    with connected("sqlite://") as joining:
        joining.dialect.statement_compiler = _joined_inserts.JoiningCompiler
        compare_models(joining, plain, range(chosen_seed(200_000), chosen_seed(200_000) + MODELS))


def test_the_models_notice_rows_that_are_sorted_by_key(ours):
    ours.dialect.insertmanyvalues_implicit_sentinel = InsertmanyvaluesSentinelOpts.ANY_AUTOINCREMENT
    with pytest.raises(AssertionError, match="another row's"):
        [history(ours, seed) for seed in range(25)]


def test_the_models_notice_a_joined_default_that_reads_the_table(ours, plain, monkeypatch):
    monkeypatch.setattr(_joined_inserts, "_INDEPENDENT_VALUES", {"?", "(SELECT count(*) FROM t)"})
    with pytest.raises(AssertionError, match="other results"):
        compare_models(ours, plain, range(25))


def new_table(connection, *columns):
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), *columns)
    table.create(connection)
    return table


@pytest.mark.parametrize(
    ("columns", "default", "options", "statements"),
    [
        pytest.param(0, None, {}, 1, id="only a key"),
        pytest.param(12, b"x", {}, 1, id="plain"),
        pytest.param(1, sa.func.now(), {}, 1, id="the time"),
        pytest.param(51, b"x", {}, 4, id="255 parameters"),
        pytest.param(300, b"x", {}, 20, id="wide"),
        pytest.param(1, bytes(100_000), {}, 2, id="large"),
        pytest.param(1, b"x", {"insertmanyvalues_page_size": 1}, 20, id="switched off"),
    ],
)
def test_the_statements_for_twenty_objects(ours, columns, default, options, statements):
    kind = sa.LargeBinary if isinstance(default, bytes) else sa.DateTime
    model = mapped(new_table(ours, *(sa.Column(f"v{at}", kind, default=default) for at in range(columns))))
    inserts, objects = recorded_inserts(ours), [model() for _ in range(20)]
    with Session(ours.execution_options(**options)) as session:
        session.add_all(objects)
        session.flush()
        assert [it.id for it in objects] == list(range(1, 21))
    assert len(inserts) == statements


CLAUSES = {
    "upsert": lambda t: upsert(t).on_conflict_do_update(["name"], set_={"v": sa.bindparam("other")}).returning(t.c.v),
    "upsert that reads": lambda t: (
        upsert(t).on_conflict_do_update(["name"], set_={"v": sa.text("(SELECT sum(v) FROM t)")}).returning(t.c.v)
    ),
    "ignore": lambda t: sa.insert(t).prefix_with("OR IGNORE").returning(t.c.v),
    "replace": lambda t: sa.insert(t).prefix_with("OR REPLACE").returning(t.c.v),
    "parameter": lambda t: sa.insert(t).prefix_with("OR REPLACE").returning(t.c.v + sa.bindparam("other")),
    "subquery": lambda t: sa.insert(t).prefix_with("OR REPLACE").returning(sa.literal_column("(SELECT sum(v) FROM seen)")),
}


@pytest.mark.parametrize("clause", CLAUSES)
def test_other_clauses_see_each_row(ours, plain, clause):
    def results(connection):
        table = new_table(connection, sa.Column("name", sa.Text, unique=True), sa.Column("v", sa.Integer))
        connection.exec_driver_sql("CREATE TABLE seen(v)")
        connection.exec_driver_sql("CREATE TRIGGER sees BEFORE INSERT ON t BEGIN INSERT INTO seen VALUES (new.v); END")
        statement = CLAUSES[clause](table).returning(table.c.id, sort_by_parameter_order=True)
        rows = [{"name": name, "v": at} for at, name in enumerate("abacab", 1)]
        if clause in ("upsert", "parameter"):
            rows = [row | {"other": 100 * row["v"]} for row in rows]
        return connection.execute(statement, rows).all(), connection.execute(sa.select(table).order_by("id")).all()

    assert results(ours) == results(plain)


OTHER_VERSION = """
import sys, sqlalchemy as sa
from sqlalchemy.sql.compiler import SQLCompiler
known = SQLCompiler._deliver_insertmanyvalues_batches
exec(sys.argv[1])
table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), sa.Column("v", sa.Integer))
with sa.create_engine(sys.argv[2]).begin() as connection:
    table.create(connection)
    sa.event.listen(connection, "before_cursor_execute", lambda *arguments: print(arguments[3], end=" "))
    print(connection.scalars(table.insert().returning(table.c.id, sort_by_parameter_order=True), [{"v": 7}, {"v": 8}]).all())
"""


@pytest.mark.parametrize(
    "change",
    ["sa.__version__ = '2.10.0'", "SQLCompiler._deliver_insertmanyvalues_batches = lambda *other: known(*other)"],
    ids=["number", "signature"],
)
def test_an_unknown_version_inserts_one_by_one(node, database, change):
    code, out, err = run_python(OTHER_VERSION, change, f"libdqlitepy://{node.address}/{database}")
    assert (code, out) == (0, "(7,) (8,) [1, 2]\n"), err
