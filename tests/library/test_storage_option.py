"""Every interface chooses the storage mode, and `status`, `doctor` and the metrics show it."""

import json
import re
import sqlite3
from contextlib import closing

import libdqlitepy
import pytest
from libdqlitepy._library import Handle, lib
from support import program, run_python, start_node, wait_until
from support.harness import Cluster
from support.metrics import metric_value, metric_values
from support.program import Server

libdqlitepy.register_vfs()


def write(addresses, database="a.db"):
    with closing(libdqlitepy.connect(addresses=addresses, database=database, autocommit=True)) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS t(a)")
        connection.execute("INSERT INTO t VALUES (1)")
        return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def members(addresses):
    return json.loads(program.run("status", "--json", addresses).stdout)["members"]


def mode_of(directory):
    mode = json.loads(program.run("doctor", "--json", directory).stdout)["storage"]
    assert (directory / "pages").exists() == (mode == "file")
    return mode


def test_a_directory_keeps_its_mode_until_the_option_names_the_other(tmp_path, address):
    steps = [(None, "memory"), ("file", "file"), (None, "file"), ("memory", "memory")]
    for rows, (option, expected) in enumerate(steps, 1):
        with closing(start_node(address, tmp_path, storage=option)):
            assert write(address) == rows
            assert members(address)[0]["storage"]["mode"] == expected
            wait_until(lambda expected=expected: (tmp_path / "pages").exists() == (expected == "file"), 60)
        assert mode_of(tmp_path) == expected
        assert f"storage    {expected} mode" in program.run("doctor", tmp_path).stdout


def test_the_option_overrides_the_variable(tmp_path, address, monkeypatch):
    monkeypatch.setenv("DQLITEPY_STORAGE", "file")
    with closing(start_node(address, tmp_path, storage="memory")):
        assert mode_of(tmp_path) == "memory"


@pytest.mark.parametrize(("mode", "other"), [("memory", "file"), ("file", "memory")])
def test_a_second_handle_is_refused_only_if_it_asks_for_the_other_mode(tmp_path, address, monkeypatch, mode, other):
    start_node(address, tmp_path, storage=mode).close()
    monkeypatch.delenv("DQLITEPY_STORAGE", raising=False)
    with closing(start_node(address, tmp_path)):
        with pytest.raises(libdqlitepy.ProgrammingError, match=f"runs in {mode} mode, but this handle asks for {other} mode"):
            start_node(address, tmp_path, storage=other)
        for rows, option in enumerate([None, mode], 1):
            with closing(start_node(address, tmp_path, storage=option)):
                assert write(address) == rows
        assert mode_of(tmp_path) == mode
    # The refused handle does not keep the node running.
    with closing(start_node(address, tmp_path, storage=other)):
        assert members(address)[0]["storage"]["mode"] == other


@pytest.mark.parametrize("mode", ["disk", "FILE", "", 2, b"file", []])
def test_python_refuses_another_mode(tmp_path, address, mode):
    with pytest.raises(libdqlitepy.ProgrammingError, match='"memory" or "file"'):
        libdqlitepy.Node(address, tmp_path, storage=mode)


def test_the_c_function_refuses_another_mode_and_a_running_node(tmp_path, address):
    with closing(libdqlitepy.Node(address, tmp_path)) as node:
        handle = Handle(node.handle)
        assert [lib.dqlitepy_node_set_storage(handle, mode) for mode in (-1, 3)] == [libdqlitepy.errors.INVALID] * 2
        assert [lib.dqlitepy_node_set_storage(handle, mode) for mode in (2, 0)] == [0, 0]
        node.start()
        assert lib.dqlitepy_node_set_storage(handle, 2) == libdqlitepy.errors.MISUSE
        assert mode_of(tmp_path) == "memory"


def test_the_program_refuses_another_mode(tmp_path, address):
    commands = [["serve", tmp_path / "node"], ["marker", tmp_path / "a.db", "--dir", tmp_path / "node"]]
    for command in commands:
        done = program.run(*command, "--address", address, "--storage", "disk")
        assert done.returncode == 2 and "memory, file" in done.stderr, done.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_uri_chooses_the_mode(tmp_path, address):
    uri = f"file:{tmp_path}/a.db?vfs=dqlitepy&address={address}&dir={tmp_path}/node&storage="

    def refusal(mode):
        with closing(sqlite3.connect(uri + mode, uri=True)) as refused:
            with pytest.raises(sqlite3.OperationalError, match="unable to open"):
                refused.execute("SELECT * FROM sqlite_schema")
            return refused.execute("PRAGMA dqlitepy_error").fetchone()[0]

    assert "memory or file" in refusal("disk")
    assert not (tmp_path / "node").exists()
    with closing(sqlite3.connect(uri + "file", uri=True)) as connection:
        connection.execute("CREATE TABLE t(a)")
        assert "already uses the directory" in refusal("memory")
    assert mode_of(tmp_path / "node") == "file"


def test_a_marker_chooses_the_mode(tmp_path, address):
    done = program.run("marker", tmp_path / "a.db", "--dir", tmp_path / "node", "--address", address, "--storage", "file")
    assert done.returncode == 0, done.stderr
    assert "\nstorage = file\n" in (tmp_path / "a.db").read_text()
    with closing(sqlite3.connect(tmp_path / "a.db")) as connection:
        connection.execute("CREATE TABLE t(a)")
    assert mode_of(tmp_path / "node") == "file"


def test_run_chooses_the_mode(tmp_path, address):
    done = program.run("run", "--databases", tmp_path, "--address", address, "--storage", "file", "--", "true")
    assert done.returncode == 0, done.stderr
    assert mode_of(tmp_path / ".dqlitepy") == "file"


def test_members_of_both_modes_show_the_same_checksums(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        for server, mode in zip(cluster.nodes, ["memory", "file"], strict=True):
            server.serve(None, "--storage", mode)
        for server in cluster.nodes:
            server.wait_for_log(" serves ")

        def agreed():
            found = members(cluster.list)
            seen = [(it["storage"]["checksum"], {one["name"]: one["checksum"] for one in it["databases"]}) for it in found]
            return len(found) == 2 and seen[0] == seen[1] and seen[0]

        write(cluster.list, "a.db")
        write(cluster.list, "b.db")
        total, before = wait_until(agreed, 30)
        write(cluster.list, "b.db")
        changed, after = wait_until(agreed, 30)
        assert re.fullmatch("[0-9a-f]{16}", total) and total != changed
        assert before["a.db"] == after["a.db"] and before["b.db"] != after["b.db"]

        done = program.run("status", "--check", cluster.list)
        assert done.returncode == 0, done.stderr
        for server, mode in zip(cluster.nodes, ["memory", "file"], strict=True):
            shown = "file, packed" if mode == "file" else mode
            assert re.search(rf"{server.address} .* \({after['b.db'][:8]}\) .* {shown} +{changed[:8]} at \d+", done.stdout), (
                done.stdout
            )
            assert mode_of(server.dir) == mode


@pytest.mark.parametrize("mode", ["memory", "file"])
def test_the_metrics_name_the_mode(tmp_path, address, mode):
    with closing(start_node(address, tmp_path, storage=mode)):

        def figures():
            text = libdqlitepy.metrics()
            return metric_values(text, "node_term", address=address) and text

        found = wait_until(figures)
        modes = [metric_value(found, "node_storage", address=address, mode=name) for name in ("memory", "file")]
        assert modes == [mode == "memory", mode == "file"]
        counts = ["checksum_mismatches_total", "damaged_pages_total", "repaired_pages_total", "unrepaired_pages"]
        assert [metric_value(found, name, address=address) for name in counts] == [0, 0, 0, 0]


@pytest.mark.parametrize("way", ["extension", "module", "marker", "convert", "run"])
@pytest.mark.parametrize("case", ["new", "variable", "existing"])
def test_a_new_directory_gets_file_mode_as_in_open(tmp_path, address, monkeypatch, way, case):
    directory, path = tmp_path / ".dqlitepy", tmp_path / "a.db"
    monkeypatch.delenv("DQLITEPY_STORAGE", raising=False)
    monkeypatch.delenv("DQLITEPY_PACKED_LOG", raising=False)
    if case == "existing":
        start_node(address, directory).close()
    elif case == "variable":
        monkeypatch.setenv("DQLITEPY_STORAGE", "memory")
    if way == "convert":
        with closing(sqlite3.connect(path)) as plain:
            plain.execute("CREATE TABLE old(a)")
    if way in ("marker", "convert"):
        done = program.run(way, path, "--dir", directory, "--address", address)
        assert done.returncode == 0, done.stderr
    if way == "run":
        done = program.run("run", "--databases", tmp_path, "--address", address, "--", "true")
        assert done.returncode == 0, done.stderr
    elif way != "convert":
        uri = f"file:{path}" + ("" if way == "marker" else f"?dir={directory}&address={address}")
        connect = "ours.connect" if way == "module" else "sqlite3.connect"
        code, _, said = run_python(
            f"import sqlite3; from libdqlitepy import sqlite3 as ours; {connect}({uri!r}, uri=True).execute('CREATE TABLE t(a)')"
        )
        assert code == 0, said
    assert mode_of(directory) == ("file" if case == "new" else "memory")
    assert ("packed log" in program.run("doctor", directory).stdout) == (case == "new")
