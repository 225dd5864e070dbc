"""Many databases on one node: what a closed one costs, and that its content survives without a connection."""

import random
import textwrap
from contextlib import closing

import libdqlitepy
import pytest
from support import free_address, run_python, start_node, wait_until
from support.seeds import chosen_seed

PRELUDE = """
import glob, os, resource, sys
import libdqlitepy
from support import start_node, wait_until

def run(node, database, sql):
    connection = libdqlitepy.connect(node, database, autocommit=True)
    try:
        cursor = connection.execute(sql)
        return cursor.description and cursor.fetchall()
    finally:
        connection.close()
"""


def in_process(code, *arguments):
    status, out, err = run_python(PRELUDE + textwrap.dedent(code), *arguments, seconds=60)
    assert status == 0, err
    return out


def run(node, database, *statements):
    connection = libdqlitepy.connect(node, database, autocommit=True)
    try:
        for sql in statements:
            connection.execute(sql)
    finally:
        connection.close()


@pytest.mark.parametrize("snapshots", [None, (250, 250)], ids=["log", "snapshot"])
@pytest.mark.long
def test_more_databases_than_descriptors(tmp_path, address, snapshots):
    code = f"""
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
        node = start_node(sys.argv[1], sys.argv[2], snapshots={snapshots})
        for number in range(300):
            if sys.argv[3] == "write":
                run(node, f"{{number}}.db", f"CREATE TABLE t AS SELECT {{number}} AS n")
            assert run(node, f"{{number}}.db", "SELECT n FROM t") == [(number,)]
        if {bool(snapshots)}:  # a stop cancels a snapshot that is being written
            wait_until(lambda: glob.glob(sys.argv[2] + "/snapshot-*[0-9]"), 10, "a snapshot")
        node.close()
    """
    in_process(code, address, tmp_path, "write")
    assert bool(list(tmp_path.glob("snapshot-*"))) == bool(snapshots)
    in_process(code, address, tmp_path, "read")


def test_a_closed_database_takes_little_more_memory_than_its_pages(tmp_path, address):
    code = """
        from support.memory import memory_bytes

        def kilobytes():
            return memory_bytes("RssAnon", "RssShmem") / 1024

        node = start_node(sys.argv[1], sys.argv[2])
        for number in range(600):
            if number == 100:
                before = kilobytes()
            run(node, f"{number}.db", "CREATE TABLE t(a)")
        print((kilobytes() - before) / 500)
        node.close()
    """
    # 8 KB are pages, and 8 KB the entry of the log. The index of a WAL has 64 KB.
    assert float(in_process(code, address, tmp_path)) < 45


@pytest.mark.long
def test_a_member_writes_closed_databases_as_the_leader_does(tmp_path):
    chance, addresses = random.Random(chosen_seed(1)), [free_address(), free_address()]
    names = [f"{number}.db" for number in range(40)]
    table = "CREATE TABLE IF NOT EXISTS t(a, b)"
    changes = [
        [table, "INSERT INTO t VALUES (random(), randomblob(30000))"],
        [table, "INSERT INTO t VALUES (random(), 1)", "UPDATE t SET a = random()"],
        [table, "DELETE FROM t WHERE a % 2 = 0", "VACUUM"],
        [table, "CREATE INDEX IF NOT EXISTS i ON t(a)"],
    ]
    deletion = ["BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"]

    def content(node, **options):
        found = {}
        for name in names:
            connection = libdqlitepy.connect(node, name, autocommit=True, **options)
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            found[name] = connection.execute("SELECT * FROM t").fetchall()
            connection.close()
        return found

    def start(number):
        return start_node(addresses[number], tmp_path / str(number), number + 1, cluster=addresses)

    with closing(start(0)) as leader, closing(start(1)) as member:
        for name in names:
            run(leader, name, *changes[0])
        for _ in range(2):
            for _ in range(100):
                name = chance.choice(names)
                if chance.random() < 0.05:
                    run(leader, name, *deletion)
                run(leader, name, *chance.choice(changes))
            expected = content(leader)
            assert content(member, read_mode="linearizable") == expected
        member.stop()
        member.start()
        with libdqlitepy.Client(addresses) as client:
            wait_until(lambda: all(node.role != libdqlitepy.SPARE for node in client.cluster()))
        assert content(member, read_mode="linearizable") == expected
