"""Several processes run `alembic upgrade head` at once, beside writers (docs/using/migrations.md)."""

import asyncio
import logging
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, nullcontext

import pytest
from alembic import command
from alembic.config import Config
from sqlalchemy import create_engine
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import create_async_engine
from support import ROOT, free_address, wait_until
from support.sharing import Interpreter, Raised
from support.writers import writers

import libdqlitepy
from libdqlitepy.sqlalchemy import hold_lease

OWN_LEASE, RECIPE = re.findall(r"```py\n(.*?)```", (ROOT / "docs/using/migrations.md").read_text(), re.DOTALL)

# The first revision records its run, and releases the write lock until all hosts have started.
FIRST = """
import pathlib
from alembic import op
from support import wait_until

def upgrade():
    op.execute("INSERT INTO runs VALUES ('first')")
    with op.get_context().autocommit_block():
        wait_until(lambda: len(list(pathlib.Path(__file__).parents[2].glob("*.started"))) == 3, 60)
"""
PLAIN = """
from alembic import op

def upgrade():
    op.execute("INSERT INTO runs VALUES ('plain')")

def downgrade():
    op.execute("DELETE FROM runs")
"""
SHARED_ENGINE = """
from alembic import context

with context.config.attributes["connect"]() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
"""
HOST = """
import functools, pathlib, sys
sys.path.insert(0, {tests!r})
import alembic.command, alembic.config, libdqlitepy, sqlalchemy
from contextlib import closing
from sqlalchemy.dialects import registry
registry.register("libdqlitepy", "libdqlitepy.sqlalchemy", "Dialect")
keys = {keys!r}
node = libdqlitepy.open("app.db", **keys)
config = alembic.config.Config({ini!r})
url = sqlalchemy.URL.create("libdqlitepy", database="app.db", query=keys)
config.set_main_option("sqlalchemy.url", url.render_as_string().replace("%", "%%"))
"""
SQLITE = """
from libdqlitepy import sqlite3
creator = functools.partial(sqlite3.connect, "app.db", **keys)
config.attributes["connect"] = sqlalchemy.create_engine("sqlite://", creator=creator).connect
"""


def project(folder, revisions, template="generic", environment=None):
    config = Config(folder / "alembic.ini")
    command.init(config, str(folder / "migrations"), template=template)
    if environment:
        (folder / "migrations/env.py").write_text(environment)
    for number, body in enumerate(revisions):
        before = f"r{number - 1}" if number else None
        (folder / f"migrations/versions/r{number}.py").write_text(f"revision, down_revision = 'r{number}', {before!r}\n{body}")
    return config


@pytest.mark.parametrize(
    ("kind", "rows"),
    [("generic", 5000), ("async", 5000), ("sqlite", 5000), pytest.param("generic", 200_000, marks=pytest.mark.long)],
)
@pytest.mark.long
def test_three_hosts_migrate_a_table_once_beside_writers(tmp_path, kind, rows):
    is_ours = kind != "sqlite"
    project(tmp_path, [FIRST, PLAIN, RECIPE, PLAIN], *([kind] if is_ours else ["generic", SHARED_ENGINE]))
    addresses = [free_address() for _ in range(3)]

    def write(db, number):
        if number % 2:
            db.execute("INSERT INTO orders(price) VALUES (?)", [number / 4])
        else:
            db.execute("UPDATE orders SET price = price + 1 WHERE id = ?", [number * 7919 % rows + 1])

    with ExitStack() as stack:
        hosts = [stack.enter_context(closing(Interpreter())) for _ in addresses]
        for number, host in enumerate(hosts):
            keys = {"dir": str(tmp_path / f"host{number}"), "address": addresses[number], "cluster": ",".join(addresses)}
            start = HOST.format(tests=str(ROOT / "tests"), keys=keys, ini=str(tmp_path / "alembic.ini"))
            host.send(start if is_ours else start + SQLITE)
        for host in hosts:
            host.receive()
        db = stack.enter_context(closing(libdqlitepy.connect(addresses=addresses, database="app.db", timeout=60)))
        db.executescript(f"""
            CREATE TABLE runs(name); CREATE TABLE orders(id INTEGER PRIMARY KEY, price REAL);
            WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
            INSERT INTO orders SELECT i, i / 4.0 FROM n
        """)
        upgrade = "alembic.command.upgrade(config, 'head')" if is_ours else OWN_LEASE
        with writers(addresses, write) as done:
            for number, host in enumerate(hosts):
                host.send(f"pathlib.Path({str(tmp_path / f'{number}.started')!r}).touch()\n{upgrade}")
            for host in hosts:
                host.receive()
        assert db.execute("SELECT name FROM runs").fetchall() == [("first",), ("plain",), ("plain",)]
        assert db.execute("SELECT * FROM alembic_version").fetchall() == [("r3",)]
        converted = db.execute("SELECT count(*), sum(cents = round(price * 100)) FROM orders").fetchone()
        assert converted == (rows + sum(number % 2 for number in done),) * 2


def test_each_new_host_migrates_in_one_process_and_serves_in_another(tmp_path):
    """A host's member thus leaves and returns while the other hosts wait for their turn to migrate."""
    project(tmp_path, [PLAIN.replace("INSERT INTO runs VALUES ('plain')", "CREATE TABLE runs(name)"), FIRST, PLAIN])
    addresses = [free_address() for _ in range(3)]
    with ExitStack() as stack:
        hosts = [stack.enter_context(closing(Interpreter())) for _ in addresses]
        for number, host in enumerate(hosts):
            keys = {"dir": str(tmp_path / f"host{number}"), "address": addresses[number], "cluster": ",".join(addresses)}
            script = HOST.format(tests=str(ROOT / "tests"), keys=keys, ini=str(tmp_path / "alembic.ini"))
            script += f"pathlib.Path({str(tmp_path / f'{number}.started')!r}).touch(); alembic.command.upgrade(config, 'head')"
            host.send(f"import subprocess; subprocess.run([sys.executable, '-c', {script!r}], check=True)")
            host.send(f"c = db.open('app.db', **{keys!r})")
        for host in hosts * 2:
            host.receive()
        assert hosts[0]("c.execute('SELECT name FROM runs').fetchall()") == [["first"], ["plain"]]


@pytest.fixture
def config(node, database, connection, tmp_path):
    """Has two revisions. Its connections come from `attributes["engine"]`, which hardly waits for the lock."""
    connection.executescript("CREATE TABLE runs(name)")
    config = project(tmp_path, [PLAIN, PLAIN], environment=SHARED_ENGINE)
    engine = create_engine(f"libdqlitepy://{node.address}/{database}?busy_timeout=0.02")
    config.attributes |= {"engine": engine, "connect": engine.connect}
    logging.getLogger("alembic.libdqlitepy").disabled = False  # the env.py of an earlier test may have disabled this logger
    yield config
    engine.dispose()


@pytest.mark.parametrize("set_up", ["connect", "begin", "AUTOCOMMIT", "SERIALIZABLE"])
@pytest.mark.parametrize(("name", "target", "runs"), [("upgrade", "r1", 1), ("downgrade", "base", 0), ("stamp", "r1", 1)])
def test_a_command_reads_its_version_after_the_lock(config, connection, caplog, *, set_up, name, target, runs):
    engine = config.attributes["engine"]
    if set_up.isupper():
        config.attributes["connect"] = engine.execution_options(isolation_level=set_up).connect
    else:
        config.attributes["connect"] = getattr(engine, set_up)
    command.upgrade(config, "r0")
    caplog.set_level(logging.INFO, "alembic.libdqlitepy")
    with ThreadPoolExecutor(1) as pool:
        with connection.transaction() as tx:
            tx.execute("UPDATE alembic_version SET version_num = 'r1'")
            waiter = pool.submit(getattr(command, name), config, target)
            wait_until(lambda: waiter.done() or caplog.text.count("Waiting for the write lock") >= 2)
        waiter.result()
    with connection.transaction() as tx:  # the command has left no lock behind
        assert tx.execute("SELECT count(*) FROM runs").fetchone() == (runs,)
        assert tx.execute("SELECT * FROM alembic_version").fetchall() == [("r1",)] * runs


FREEZES = """
import contextlib, os, signal
from alembic import op

def upgrade():
    with op.get_context().autocommit_block() if {autocommit} else contextlib.nullcontext():
        op.execute("UPDATE runs SET name = name")
        if "FREEZES" in os.environ:
            os.kill(os.getpid(), signal.SIGSTOP)
        op.execute("INSERT INTO runs VALUES ('once')")
"""
CLIENT = """
import alembic.command, alembic.config, sqlalchemy, sqlalchemy.dialects
from libdqlitepy._dialect import migrations
sqlalchemy.dialects.registry.register("libdqlitepy", "libdqlitepy.sqlalchemy", "Dialect")
migrations._LEASE_SECONDS = 2
config, engine = alembic.config.Config({ini!r}), sqlalchemy.create_engine({url!r})
config.attributes["connect"] = engine.{set_up}
"""


@pytest.mark.parametrize(("set_up", "autocommit"), [("connect", True), ("connect", False), ("begin", False)])
def test_a_frozen_host_is_replaced_and_changes_nothing_afterwards(config, connection, tmp_path, set_up, autocommit):
    command.upgrade(config, "head")
    revision = f"revision, down_revision = 'r2', 'r1'\n{FREEZES.format(autocommit=autocommit)}"
    (tmp_path / "migrations/versions/r2.py").write_text(revision)
    start = CLIENT.format(ini=str(config.config_file_name), url=str(config.attributes["engine"].url), set_up=set_up)
    with closing(Interpreter()) as frozen, closing(Interpreter()) as other:
        frozen(start + "os.environ['FREEZES'] = ''")
        other(start)
        frozen.send("alembic.command.upgrade(config, 'head')")
        os.waitpid(frozen.pid, os.WUNTRACED)
        try:
            other("alembic.command.upgrade(config, 'head')")
        finally:
            os.kill(frozen.pid, signal.SIGCONT)
        with pytest.raises(Raised) as raised:
            frozen.receive()
        assert connection.execute("SELECT count(*) FROM runs WHERE name = 'once'").fetchone() == (1,)
        assert "OperationalError" in str(raised.value)
        frozen("with engine.begin() as c: c.exec_driver_sql('DELETE FROM runs')")  # the pool keeps no fence


@pytest.mark.parametrize("end", ["commit", "rollback", "invalidate", "close"])
def test_the_turn_ends_with_the_programs_own_transaction(config, connection, database, monkeypatch, end):
    monkeypatch.setattr("libdqlitepy._dialect.migrations._LEASE_SECONDS", 3)
    engine = config.attributes["engine"]
    with engine.connect() as own:
        own.begin()
        config.attributes["connect"] = lambda: nullcontext(own)
        command.upgrade(config, "r0")
        command.upgrade(config, "r1")
        getattr(own, end)()
        with connection.hold_lease(f"Alembic's turn in {database}", timeout=60 if end == "invalidate" else 0):
            assert connection.execute("SELECT count(*) FROM runs").fetchone() == (2 if end == "commit" else 0,)
    with engine.begin() as own:
        own.exec_driver_sql("INSERT INTO runs VALUES ('unfenced')")


LEAVES_ROWS = """
from alembic import context, op

def upgrade():
    with op.get_context().autocommit_block():
        query = "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 50000) SELECT i FROM n"
        rows = op.get_bind().exec_driver_sql(query, execution_options={"stream_results": True})
        context.config.attributes["rows"] = rows
        raise ValueError(rows.fetchone())
"""


@pytest.mark.parametrize("is_async", [False, True])
def test_the_turn_ends_although_a_failed_revision_has_left_rows(config, connection, database, tmp_path, is_async):
    (tmp_path / "migrations/versions/r2.py").write_text(f"revision, down_revision = 'r2', 'r1'\n{LEAVES_ROWS}")

    def fail(own):
        config.attributes["connect"] = lambda: nullcontext(own)
        with pytest.raises(ValueError, match="1"):
            command.upgrade(config, "head")
        with connection.hold_lease(f"Alembic's turn in {database}", timeout=0):
            assert own.exec_driver_sql("DELETE FROM runs").rowcount == 2
            own.commit()

    async def main():
        engine = create_async_engine(config.attributes["engine"].url)
        async with engine.connect() as own:
            await own.run_sync(fail)
        await engine.dispose()

    if is_async:
        asyncio.run(main())
    else:
        with config.attributes["engine"].connect() as own:
            fail(own)


def test_an_asynchronous_transaction_commits_under_the_lease(config, connection, database):
    def upgrade(own):
        config.attributes["connect"] = lambda: nullcontext(own)
        command.upgrade(config, "head")

    async def main():
        engine = create_async_engine(config.attributes["engine"].url)
        async with engine.begin() as own:
            await own.run_sync(upgrade)
        async with engine.begin() as own:
            await own.exec_driver_sql("INSERT INTO runs VALUES ('unfenced')")
        await engine.dispose()

    asyncio.run(main())
    with connection.hold_lease(f"Alembic's turn in {database}", timeout=0):
        assert connection.execute("SELECT count(*) FROM runs").fetchone() == (3,)


def test_a_fenced_engine_keeps_its_own_fence(config):
    with hold_lease(config.attributes["engine"], "service") as held:
        own = held.engine.connect()
        config.attributes["connect"] = lambda: nullcontext(own)
        command.upgrade(config, "head")
    with own, pytest.raises(OperationalError, match="lease"):
        own.execution_options(isolation_level="AUTOCOMMIT").exec_driver_sql("DELETE FROM runs")


def test_commands_that_only_read_wait_for_nothing(config, connection):
    command.upgrade(config, "head")
    with connection.transaction():
        command.current(config)
        command.history(config, indicate_current=True)


def test_a_failed_revision_frees_the_lease(config, connection, database):
    connection.executescript("DROP TABLE runs")
    with pytest.raises(Exception, match="no such table: runs"):
        command.upgrade(config, "head")
    with connection.hold_lease(f"Alembic's turn in {database}", timeout=0) as held:
        assert held.number > 1


def test_a_revision_in_an_autocommit_block_checks_no_foreign_keys(config, connection, tmp_path, monkeypatch):
    command.upgrade(config, "head")
    connection.executescript("CREATE TABLE orders(id INTEGER PRIMARY KEY, price)")
    (tmp_path / "migrations/versions/r2.py").write_text(f"revision, down_revision = 'r2', 'r1'\n{RECIPE}")
    begin, kinds = libdqlitepy.Connection.begin, []

    def noting(self, *mode, foreign_keys=True):
        kinds.append(foreign_keys)
        begin(self, *mode, foreign_keys=foreign_keys)

    monkeypatch.setattr(libdqlitepy.Connection, "begin", noting)
    command.upgrade(config, "head")
    assert kinds == [True, True]  # one transaction before the version is read, and one to record the version
