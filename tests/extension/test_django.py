"""The Django backend: its settings, its errors and the commands of manage.py."""

import sqlite3
from contextlib import closing

import django.conf
import pytest
import support
from django.core.exceptions import ImproperlyConfigured
from django.db import OperationalError
from django.db.utils import ConnectionHandler

from .django_sites import database, environment, manage
from .hosts import connect, marker, one

django.conf.settings.configure()
django.setup()


def opened(settings):
    return closing(ConnectionHandler({"default": settings})["default"])


def run(connection, sql):
    with connection.cursor() as cursor:
        return cursor.execute(sql).fetchall()


def test_options_alone_name_a_database(node, tmp_path):
    folder = tmp_path / "a b?c#d%41&"
    folder.mkdir()
    settings = database(folder / "app.db", database="options & more", **node, timeout=7, init_command="PRAGMA cache_size=9")
    with opened(settings) as connection:
        run(connection, "CREATE TABLE t AS SELECT 5")
        assert run(connection, "PRAGMA busy_timeout") + run(connection, "PRAGMA cache_size") == [(7000,), (9,)]
    with opened(database(folder / "options & more", cluster=[node["address"]], alias="yes")) as connection:
        assert run(connection, "SELECT * FROM t") == [(5,)]
    assert not list(folder.iterdir())


@pytest.mark.smoke
@pytest.mark.parametrize(("options", "locks"), [({}, True), ({"transaction_mode": "DEFERRED"}, False)])
def test_transactions_begin_with_the_write_lock(path, options, locks):
    with opened(database(path, **options)) as connection, closing(connect(path, timeout=0)) as other:
        connection.set_autocommit(False, force_begin_transaction_with_broken_autocommit=True)
        if locks:
            with pytest.raises(sqlite3.OperationalError, match="locked"):
                other.execute("CREATE TABLE t(a)")
        else:
            other.execute("CREATE TABLE t(a)")


@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("missing.db", {}, "there is no marker"),
        (":memory:", {}, "there is no marker"),
        ("file:new.db", {}, "there is no marker"),
        ("empty.db", {"init_command": "CREATE TABLE u(a)"}, "is a local file"),
        ("local.db", {"init_command": "CREATE TABLE u(a)"}, "is a local file"),
        ("local.db", {"cluster": "127.0.0.1:1"}, "exists, and OPTIONS has cluster"),
        ("app.db", {"timeout_ms": 5}, "exists, and OPTIONS has timeout_ms"),
        ("app.db", {"factory": sqlite3.Connection}, "subclass"),
        ("new.db", {"adress": "127.0.0.1:1"}, 'unable to open database file: .*"adress" is no setting'),
        ("new.db", {"cluster": None}, "cluster needs exactly one value"),
        ("new.db", {"pipelined_commits": True}, "pipelined_commits is a setting of sessions"),
        ("cut.db", {}, "unable to open database file: .*cut off"),
    ],
)
def test_wrong_settings_fail_and_change_no_file(path, tmp_path, monkeypatch, name, options, message):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty.db").touch()
    (tmp_path / "cut.db").write_text("dqlitepy marker 1\n")
    with closing(connect("local.db")) as local:
        local.execute("CREATE TABLE t(a)")
    before = {file: file.read_bytes() for file in tmp_path.iterdir()}
    with opened(database(name, **options)) as connection, pytest.raises((ImproperlyConfigured, OperationalError), match=message):
        run(connection, "CREATE TABLE v(a)")
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before


def test_host_is_refused(path):
    with opened({**database(path), "HOST": "db"}) as connection, pytest.raises(ImproperlyConfigured, match="has no HOST"):
        connection.ensure_connection()


def test_an_io_error_names_its_cause(tmp_path):
    settings = database("app.db", cluster=support.free_address(), timeout_ms=200)
    with opened(settings) as connection, pytest.raises(OperationalError, match=r"disk I/O error: database app.db: \w"):
        run(connection, "CREATE TABLE t(a)")


@pytest.fixture
def site(node, tmp_path):
    """The environment of a site with a mirror, and a connection to its database, which has one note."""
    settings = database(tmp_path / "site.db", database=tmp_path.name, cluster=node["address"])
    (tmp_path / "tmp").mkdir()
    env = environment(settings, mirror={**settings, "TEST": {"MIRROR": "default"}})
    env.update(TMPDIR=str(tmp_path / "tmp"), SITE_TEST_NAME="^test$")
    with closing(connect(marker(tmp_path / "app.db", database=tmp_path.name, **node))) as db:
        db.execute("CREATE TABLE notes_note AS SELECT 1 id, 'real' text, 0 position")
        yield env, db
        assert db.execute("SELECT text FROM notes_note").fetchall() == [("real",)]
        assert one(db, "SELECT count(*) FROM sqlite_schema") == 1
    assert not list(tmp_path.glob("tmp/dqlitepy*"))


def test_tests_in_parallel_have_a_database_each(site):
    assert "Ran 2 tests" in manage({**site[0], "SITE_TEST_NAME": "^test_[12]$"}, "test", "notes", "--parallel", "2")


@pytest.mark.long
def test_keepdb_keeps_the_test_database_until_a_run_without_it(site, tmp_path):
    env, kept = site[0], tmp_path / "test_default_site.db"
    assert "Applying notes.0001" in manage(env, "test", "notes", "-v2", "--keepdb")
    assert "No migrations to apply" in manage(env, "test", "notes", "-v2", "--keepdb")
    assert kept.exists()
    assert "Applying notes.0001" in manage(env, "test", "notes", "-v2", "--noinput")
    assert not kept.exists()


def test_the_test_name_cannot_be_a_marker(path, tmp_path):
    env = environment({**database(tmp_path / "other.db"), "TEST": {"NAME": path}})
    assert "cannot hold the test database" in manage(env, "test", "notes", "--noinput", succeeds=False)
    assert path.exists()


@pytest.mark.needs("sqlite3")
def test_dbshell_opens_the_replicated_database(site):
    assert manage(site[0], "dbshell", "--", "SELECT text FROM notes_note") == "real\n"
