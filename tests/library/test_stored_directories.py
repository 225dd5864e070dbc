"""The data directories of each release open completely and in both modes. stored_directories.py writes them."""

import subprocess
import sys
import tarfile
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
from hrana.raw import Client, codes, execute
from hrana.servers import SqlCluster
from support import start_node

from .stored_directories import check_rows

pytestmark = pytest.mark.every_case

DATA = Path(__file__).with_name("data")
MODES = ("memory", "file")
# Several releases share a version, so their commits name them. Those of 0.2 have storage format 1, and no file mode.
STORED = [(release, "memory") for release in ("17726af", "14b2c6d", "04c4cbb")]
PACKED = ("2dada292", "b1f5b600", "0224a9e4")
WITH_FILE_MODE = ("0.3.0", "c8d048e5", "8ca97bfe", "815d2fb8", "f8473849", "e734c0ee", "385fb9b0", *PACKED)
STORED += [(release, mode) for release in WITH_FILE_MODE for mode in MODES] + [(release, "packed") for release in PACKED]


def unpack(release, folder):
    with tarfile.open(DATA / f"directories-{release}.tar.xz") as archive:
        archive.extractall(folder)


def connect(node, database):
    return closing(libdqlitepy.connect(node=node, database=database, autocommit=True))


def check(node):
    with connect(node, "small.db") as small, connect(node, "large.db") as large:
        check_rows(small, large)


@pytest.mark.parametrize("opened_as", [None, "memory", "file"])
@pytest.mark.parametrize(("release", "mode"), STORED)
def test_a_directory_has_all_its_data_and_takes_more(tmp_path, address, release, mode, opened_as):
    unpack(release, tmp_path)
    assert (tmp_path / mode / "pages").exists() == (mode != "memory")
    assert (tmp_path / mode / "open-0").exists() == (mode == "packed")
    for starts in (1, 2):
        with closing(start_node(address, tmp_path / mode, node_id=1, storage=opened_as, auto_recovery=False)) as node:
            check(node)
            with connect(node, "small.db") as small:
                small.executescript("CREATE TABLE IF NOT EXISTS starts(a); INSERT INTO starts VALUES (1)")
                assert small.execute("SELECT count(*) FROM starts").fetchall() == [(starts,)]


@pytest.mark.parametrize("release", ["385fb9b0", "2dada292", "b1f5b600", "0224a9e4"])
def test_a_directory_of_open_has_all_its_data_and_takes_more(tmp_path, address, release):
    unpack(release, tmp_path)
    program = """if True:
        import sys, libdqlitepy
        with libdqlitepy.open("small.db", dir=sys.argv[1], address=sys.argv[2]) as small:
            small.execute("CREATE TABLE copy AS SELECT * FROM t")
    """
    subprocess.run([sys.executable, "-c", program, tmp_path / "open", address], check=True, timeout=120)
    assert (tmp_path / "open/pages").exists()
    with closing(start_node(address, tmp_path / "open", node_id=None)) as node, connect(node, "small.db") as small:
        check(node)
        assert small.execute("SELECT count(*) FROM copy").fetchall() == [(3,)]


def test_a_private_node_keeps_its_key(tmp_path, address):
    unpack("0224a9e4", tmp_path)
    key = (tmp_path / "open/private.key").read_bytes()
    program = "import sys, libdqlitepy; libdqlitepy.open('small.db', dir=sys.argv[1], address=sys.argv[2]).execute('SELECT 1')"
    subprocess.run([sys.executable, "-c", program, tmp_path / "open", address], check=True, timeout=120)
    assert (tmp_path / "open/private.key").read_bytes() == key


@pytest.mark.parametrize("mode", MODES)
def test_leases_keep_their_holders_and_continue_their_numbers(tmp_path, address, mode):
    unpack("f8473849", tmp_path)
    with closing(start_node(address, tmp_path / mode, node_id=1)) as node, connect(node, "small.db") as small:
        # A holder of 0.5 leaves no proof that it has ended.
        held = small.hold_lease("held", timeout=0)
        with pytest.raises(libdqlitepy.LeaseTakenError), held:
            pass
        assert held.status()[:2] == ("former", 2)
        assert small.hold_lease("released").status() is None
        for number, name in enumerate(("released", "short", "new"), 4):
            with small.hold_lease(name, seconds=600, timeout=60) as lease:
                assert lease.number == number
                with closing(lease.connect(autocommit=True)) as fenced:
                    fenced.execute("INSERT INTO t VALUES (?)", [name])


@pytest.mark.parametrize("release", ["e734c0ee", "b1f5b600", "0224a9e4"])
def test_a_killed_shared_node_is_shared_again_and_taken_over(tmp_path, address, release):
    unpack(release, tmp_path)
    with (
        closing(start_node(address, tmp_path / "shared", node_id=1, shared=True)) as first,
        closing(start_node(address, tmp_path / "shared", node_id=1, shared=True)) as second,
    ):
        check(second)
        first.close()
        check(second)
        with connect(second, "small.db") as small, small.hold_lease("new", seconds=600, timeout=60) as lease:
            assert lease.number == 4


@pytest.mark.parametrize("release", ["e734c0ee", "b1f5b600", "0224a9e4"])
def test_tokens_keep_their_database_and_their_rights(tmp_path, release):
    unpack(release, tmp_path)
    with SqlCluster(tmp_path / "cluster", 1) as cluster:
        cluster.secret.write_bytes((tmp_path / "tokens/secret").read_bytes())
        member = cluster.start()[1]
        writer, reader = (Client(member.sql, (tmp_path / "tokens" / name).read_text().strip()) for name in ("writer", "reader"))
        writer.sql("CREATE TABLE t AS SELECT 7 AS a")
        assert codes(reader.pipeline(execute("DELETE FROM t"))) == ["SQLITE_READONLY"]
        assert reader.sql("SELECT a FROM t") == member.client("small.db").sql("SELECT a FROM t") == [(7,)]
