"""Connections that outlive their database do not take a new one's schema for the one that they know."""

from contextlib import ExitStack, closing

import libdqlitepy
import pytest
import support


def test_a_session_on_a_follower_reads_the_tables_of_a_new_database(tmp_path):
    addresses = [support.free_address() for _ in range(3)]

    def run(*statements):
        with closing(libdqlitepy.connect(addresses=addresses, database="app", autocommit=True)) as db:
            cursors = [db.execute(sql) for sql in statements]
            return cursors[-1].fetchall() if cursors[-1].description else None

    def create(*names):
        run(*(sql for name in names for sql in (f"CREATE TABLE {name}(a)", f"INSERT INTO {name} VALUES ('{name}')")))

    with ExitStack() as stack:
        nodes = [
            stack.enter_context(libdqlitepy.Node(address, str(tmp_path / str(at)), cluster=addresses, network_latency_ms=5000))
            for at, address in enumerate(addresses)
        ]
        client = stack.enter_context(libdqlitepy.Client(addresses))
        support.wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, 60)
        follower, third = [node for node in nodes if node.address != client.leader()]
        reader = stack.enter_context(closing(libdqlitepy.connect(follower, "app", read_mode="linearizable", autocommit=True)))
        create("users", "audit")
        limited = stack.enter_context(closing(libdqlitepy.connect(follower, "app", read_mode="linearizable", autocommit=True)))
        limited.restrict("read_only")
        for session in (reader, limited) * 3:
            assert session.execute("SELECT a FROM users WHERE a > ?", [""]).fetchall() == [("users",)]
        # The reader has no connection to this leader, which therefore frees the database.
        client.transfer(next(member.id for member in client.cluster() if member.address == third.address))
        run("BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT")
        support.wait_until(lambda: run("PRAGMA schema_version") == [(0,)], what="the leader has freed the database")
        create("audit", "users")
        for session in reader, limited:
            assert session.execute("SELECT a FROM users WHERE a > ?", [""]).fetchall() == [("users",)]


@pytest.mark.parametrize("closes", [False, True])
def test_a_reused_connection_has_the_edited_schema(tmp_path, closes):
    def opened():
        return closing(libdqlitepy.open("app.db", dir=tmp_path / "node", address=address, autocommit=True))

    def insert():
        with opened() as db:
            db.execute("INSERT INTO t(a) VALUES (?)", [1])
            return db.execute("SELECT b FROM t ORDER BY rowid DESC LIMIT 1").fetchone()[0]

    address = support.free_address()
    with ExitStack() as stack:
        stack.callback(libdqlitepy.shutdown)
        stack.enter_context(opened()).execute("CREATE TABLE t(a, b DEFAULT 0)")
        for default in (1, 2, 3):
            editor = libdqlitepy.connect(addresses=address, database="app.db", autocommit=True)
            editor.execute("PRAGMA writable_schema = ON")
            assert [insert() for _ in range(3)] == [default - 1] * 3
            editor.execute(f"UPDATE sqlite_schema SET sql = 'CREATE TABLE t(a, b DEFAULT {default})'")
            if closes:
                editor.close()
            else:
                stack.callback(editor.close)
            assert insert() == default
