"""Every interface chooses the log's format, the directory remembers it, and the tools read both formats."""

import re
import sys
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
from support import LIBRARY, program, run_python, start_node, wait_until
from support.harness import Cluster
from support.log_formats import GUARD, MARK, PACKED, Model, contents, is_packed, packed_segments
from support.program import Server
from support.releases import EARLIER, needs_earlier
from support.storage import stored

from .page_files import check

WRITE = "CREATE TABLE t AS SELECT 7"


@pytest.fixture(autouse=True)
def defaults(monkeypatch):
    for name in (PACKED, "DQLITEPY_STORAGE"):
        monkeypatch.delenv(name, raising=False)


def serve(server, *options, **more):
    server.serve(None, *options, **more)
    server.wait_for_log(" serves ")


@pytest.mark.long
def test_a_directory_keeps_its_format_until_the_setting_names_the_other(tmp_path):
    steps = [
        ("--storage file", {}, True),
        ("", {}, True),
        ("--packed-log no", {PACKED: "yes"}, False),
        ("--storage file", {}, False),
        ("", {PACKED: "on"}, True),
        ("--storage memory", {}, False),
        ("--storage file", {}, False),
        ("--packed-log yes", {}, True),
    ]
    with Cluster(tmp_path, 1, node=Server) as one:
        model, server = Model(one), one[1]
        for options, variables, expected in steps:
            serve(server, *options.split(), **variables)
            assert is_packed(server.dir) == (server.dir / GUARD).exists() == expected, options
            model.write(3).check()
            assert program.status(one)["members"][0]["storage"]["packed_log"] == expected
            assert ("file, packed" in program.run("status", one.list).stdout) == expected
            server.kill()
            assert bool(packed_segments(server.dir)) == expected
            done = program.run("doctor", server.dir)
            assert done.returncode == 0 and ("mode, packed log" in done.stdout) == expected, done.stdout


def test_unpacking_sets_a_stray_file_of_the_mark_aside(tmp_path):
    with Cluster(tmp_path, 1, node=Server) as one:
        model, server = Model(one), one[1]
        for packs in ("yes", "no", "yes", "no"):
            serve(server, "--storage", "file", "--packed-log", packs)
            model.write(3).check()
            server.kill()
            if packs == "yes":
                (server.dir / MARK / "notes").write_text("mine")
        assert not (server.dir / MARK).exists()
        assert [file.read_text() for file in server.dir.glob("stray-*/*")] == ["mine"] * 2


@pytest.mark.parametrize("way", ["open", "Node", "extension", "variable", "run"])
def test_each_way_packs_the_log(tmp_path, address, way):
    directory = tmp_path / "data"
    place = f"dir={str(directory)!r}, address={address!r}"
    uri = f"file:a.db?vfs=dqlitepy&dir={directory}&address={address}&packed_log=yes"
    node = f"node = db.Node({address!r}, {str(directory)!r}, settings={{'packed_log': True}}); node.start()"
    connections = {
        "open": f"db.open('a.db', {place}, packed_log=True, autocommit=True)",
        "Node": f"{node}; db.connect(node=node, database='a.db', autocommit=True)",
        "extension": f"db.register_vfs(); sqlite3.connect({uri!r}, uri=True)",
        "variable": f"os.environ[{PACKED!r}] = 'yes'; db.open('a.db', {place}, autocommit=True)",
    }
    if way == "run":
        directory.mkdir()
        script = f"import sqlite3; sqlite3.connect('{directory}/a.db').execute({WRITE!r})"
        done = program.run(
            "run", "--databases", directory, "--address", address, "--packed-log", "yes", "--", sys.executable, "-c", script
        )
        code, said, directory = done.returncode, done.stderr, directory / ".dqlitepy"
    else:
        code, _, said = run_python(f"import os, sqlite3, libdqlitepy as db; {connections[way]}.execute({WRITE!r})")
    assert code == 0 and "no effect" not in said, said
    assert is_packed(directory) and packed_segments(directory) and (directory / "pages").exists()


@pytest.mark.parametrize(("keys", "expected"), [({}, True), ({"packed_log": False}, False), ({"storage": "memory"}, False)])
def test_open_packs_a_new_directory_unless_a_setting_forbids_it(tmp_path, address, keys, expected):
    for given in (keys, {}):
        code, _, said = run_python(f"import libdqlitepy as db; db.open('a', dir='{tmp_path}', address='{address}', **{given})")
        assert code == 0, said
        assert is_packed(tmp_path) == expected


def test_a_setting_that_cannot_apply_is_refused(tmp_path, address, monkeypatch):
    def refused(message, **options):
        with pytest.raises(libdqlitepy.Error, match=message):
            start_node(address, tmp_path / "data", **options)

    refused("needs file mode", storage="memory", settings={"packed_log": "yes"})
    refused("yes or no", settings={"packed_log": "lz4"})
    for value, message in [("yes", "needs file mode"), ("lz4", f"{PACKED} is")]:
        monkeypatch.setenv(PACKED, value)
        refused(message, storage="memory")
    assert not (tmp_path / "data").exists()
    for first, name in [(False, "plain"), (True, "packed")]:
        with closing(start_node(address, tmp_path / "data", settings={"packed_log": first})):
            refused(f"has a {name} log", settings={"packed_log": not first})


def test_members_of_all_formats_form_one_cluster(tmp_path):
    with stored(tmp_path, ["packed", "file", "memory"], snapshot_params=[40, 40, 0]) as cluster:
        model = Model(cluster)
        for node, packs, missed in [(cluster[2], "yes", 5), (cluster[1], "no", 5), (cluster[2], "", 50)]:
            model.write()
            node.kill()
            cluster.settle(roles=False)
            model.write(missed)
            node.restart(**{PACKED: packs})
            cluster.make_leader(node)
            model.check()
        assert [is_packed(node.dir) for node in cluster.nodes] == [False, True, False]
        wait_until(lambda: check(cluster).returncode == 0, 30, lambda: check(cluster).stderr)


def test_extract_and_recover_read_a_packed_log_and_keep_its_mark(tmp_path):
    with stored(tmp_path, ["packed"] * 3) as cluster:
        model = Model(cluster).write()
        cluster.settle()
        for node in cluster.nodes:
            node.kill()
        assert program.run("extract", cluster[1].dir, tmp_path / "out").returncode == 0
        model.check(tmp_path / "out")
        before = contents(cluster[1].dir)
        done = program.run("recover", "--yes", cluster[1].dir)
        assert done.returncode == 0, done.stderr
        assert [contents(copy) for copy in tmp_path.glob("*.before-recover-*")] == [before]
        cluster[1].restart(**{PACKED: ""})
        model.write().check()
        assert is_packed(cluster[1].dir)


def test_an_unknown_format_is_named_and_left_alone(tmp_path):
    with stored(tmp_path, ["packed"]) as one:
        Model(one).write()
        node = one[1]
        node.kill()
        (node.dir / MARK / "format-2").unlink()
        (node.dir / MARK / "format-3").write_text("A folded log of release 9\n")
        for segment in packed_segments(node.dir):
            segment.write_bytes(b"\3" + segment.read_bytes()[1:])
        # A start would repair this first.
        (node.dir / "cluster.yaml").unlink()
        before = contents(node.dir)
        for command, *more in [
            ["serve"],
            ["serve", "--packed-log=no"],
            ["doctor"],
            ["extract", tmp_path / "out"],
            ["recover", "--yes"],
        ]:
            done = program.run(command, node.dir, *more)
            assert done.returncode != 0 and "format-3" in done.stderr and "A folded log" in done.stderr, done
        assert "A folded log" in node.begin().wait().error
        assert contents(node.dir) == before


@needs_earlier
def test_an_earlier_release_opens_a_new_directory(tmp_path):
    with stored(tmp_path, ["file"], {PACKED: ""}, auto_recovery=0) as one:
        node, model = one[1], Model(one).write()
        for node.library, packs, expected in [(EARLIER, "", True), (EARLIER, "no", False), (LIBRARY, "", False)]:
            node.restart(**{PACKED: packs})
            model.write().check()
            assert is_packed(node.dir) == expected
        assert not (node.dir / GUARD).exists()


@pytest.mark.long
def test_a_start_does_not_hold_a_packed_log_twice(tmp_path):
    """Random bytes are as large packed as unpacked."""
    with stored(tmp_path, ["packed"]) as one:
        node = one[1]

        def peak_mb(packs):
            node.restart(**{PACKED: packs})
            status = Path(f"/proc/{node.worker.process.pid}/status").read_text()
            return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) >> 10

        with closing(one.connect()) as connection:
            connection.execute(WRITE)
            for _ in range(60):
                connection.execute("INSERT INTO t VALUES (randomblob(500000))")
        _, packed, _, plain = map(peak_mb, ["yes", "yes", "no", "no"])
        assert packed < plain + 12
