"""Indexes whose entries the SQLite of go-dqlite has computed."""

import random
from contextlib import closing
from unittest import mock

import libdqlitepy as db
import pytest
from support import run_python
from support.seeds import chosen_seed
from support.waiting import wait_until

# The text of a REAL has more digits now. The last row is rounded differently even by recent versions.
KEY = "lat || ',' || lon || round(lat)"
SCHEMA = [
    "CREATE TABLE t (lat REAL, lon REAL)",
    f"CREATE UNIQUE INDEX i ON t ({KEY})",
    f"CREATE TABLE stored (lat REAL, lon REAL, place AS ({KEY}) STORED UNIQUE)",
    "CREATE TABLE clash (a, s AS (round(a)) STORED UNIQUE)",
    "INSERT INTO clash VALUES (0), (0.49999999999999994)",
    "CREATE TABLE fired (name)",
    *(
        f"CREATE TRIGGER {table}_{name} AFTER UPDATE ON {table} BEGIN INSERT INTO fired VALUES ('{name}'); END"
        for table in ("stored", "clash")
        for name in "bca"
    ),
]
TRIGGERS = "SELECT sql FROM sqlite_schema WHERE type = 'trigger' ORDER BY tbl_name, rowid"
FIRST_QUERY = """
import sys, libdqlitepy
print(libdqlitepy.open("demo", dir=sys.argv[1], address=sys.argv[2]).execute("PRAGMA integrity_check(1)").fetchall())
"""


def connect(place):
    return closing(db.connect(addresses=place.addresses, database="demo", autocommit=True))


def noted(place, node):
    note = place.path / node.address / "like-indexes"
    return note.read_text().splitlines() if note.exists() else []


def switch(place, node):
    node.kill()
    return place.start("ours", node.address)


def alone(place, first):
    return switch(place, first)


def without_yaml_files(place, first):
    """Only go-dqlite's package `app` writes info.yaml and cluster.yaml."""
    first.kill()
    with mock.patch.object(place, "known_id", return_value=place.known_id(first.address)):
        for name in "info.yaml", "cluster.yaml":
            (place.path / first.address / name).unlink()
        return place.start("ours", first.address)


def with_a_restart_while_mixed(place, first):
    second = place.start("theirs")
    ours = switch(place, switch(place, first))
    assert "3.55//" not in noted(place, ours)
    removed = place.id(second.address)
    second.kill()
    place.client("remove", id=removed).ok()
    return ours


def by_new_members(place, first):
    ours, _ = place.start("ours"), place.start("ours")
    place.wait_for_roles(3)
    removed = place.id(first.address)
    place.client("transfer", id=place.id(ours.address)).ok()
    place.client("remove", id=removed).ok()
    first.kill()
    return ours


@pytest.mark.parametrize("move", [alone, without_yaml_files, with_a_restart_while_mixed, by_new_members])
def test_they_are_rebuilt_after_the_move(place, move):
    chance = random.Random(chosen_seed(1))
    rows = [(chance.random(), chance.random()) for _ in range(49)] + [(0.49999999999999994, 0.0)]
    first = place.start("theirs")
    with connect(place) as connection:
        for sql in SCHEMA:
            connection.execute(sql)
        for row in rows:
            connection.execute("INSERT INTO t VALUES (?, ?)", row)
        connection.execute("INSERT INTO stored SELECT * FROM t")
        triggers = connection.execute(TRIGGERS).fetchall()
    ours = move(place, first)
    wait_until(lambda: "3.55//" in noted(place, ours), 60)
    with connect(place) as connection:
        assert connection.execute("PRAGMA integrity_check(1)").fetchall() == [("ok",)]
        for table in "t", "stored":
            for row in rows:
                with pytest.raises(db.IntegrityError):
                    connection.execute(f"INSERT INTO {table} VALUES (?, ?)", row)
        assert connection.execute(TRIGGERS).fetchall() == triggers
        assert connection.execute("SELECT count(*), (SELECT count(*) FROM fired) FROM clash").fetchall() == [(2, 0)]


def test_open_waits_for_the_rebuild(place):
    first = place.start("theirs")
    with connect(place) as connection:
        connection.execute(SCHEMA[0])
        for number in range(16):
            connection.execute(f"CREATE INDEX i{number} ON t ({KEY} || {number})")
        connection.execute("INSERT INTO t VALUES (0.49999999999999994, 0)")
    first.kill()
    code, out, errors = run_python(FIRST_QUERY, place.path / first.address, first.address)
    assert (code, out) == (0, "[('ok',)]\n"), errors
