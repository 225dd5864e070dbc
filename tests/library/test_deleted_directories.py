"""dqlitepy never stops a node, so test suites delete and replace the directories of nodes that still run."""

import hashlib
import random
import shutil
import subprocess

import pytest
import support
from dqlitepy import Client, Node, NodeError
from support.seeds import chosen_seed


@pytest.fixture
def start():
    """Starts nodes, which nobody stops before the end of the test."""
    nodes = []

    def start(*arguments, **options):
        nodes.append(support.running_node(*arguments, **options))
        return nodes[-1]

    yield start
    for node in nodes:
        support.end(node)


def tables(node):
    return [row["name"] for row in node.query("SELECT name FROM sqlite_schema ORDER BY name")]


def delete(directory, *options):
    """The running node may create a file meanwhile. If it renames one, `find` fails although the directory is gone."""
    command = ["find", directory, *options, "-delete"]
    support.wait_until(lambda: subprocess.run(command, check=False).returncode == 0 or not directory.exists())


@pytest.mark.parametrize("storage", ["memory", "file"])
@pytest.mark.parametrize("how", ["deleted", "emptied", "other address", "other directory"])
def test_the_second_start_gets_an_empty_node(start, address, tmp_path, monkeypatch, how, storage):
    monkeypatch.setenv("DQLITEPY_STORAGE", storage)
    directory = tmp_path / "node"
    old = start(address, directory)
    old.exec("CREATE TABLE old (a)")
    delete(directory, *(["-mindepth", "1"] if how == "emptied" else []))
    address = support.free_address() if how == "other address" else address
    directory = tmp_path / "other" if how == "other directory" else directory
    new = start(address, directory)
    assert tables(new) == []
    with pytest.raises(NodeError, match="deleted, moved or replaced"):
        old.exec("INSERT INTO old VALUES (1)")
    support.end(old)
    new.exec("CREATE TABLE new (a);" + "INSERT INTO new VALUES (1);" * 30)
    new.stop()
    assert start(address, directory).query("SELECT count(*) AS n FROM new") == [{"n": 30}]
    assert list(tmp_path.iterdir()) == [directory]


@pytest.mark.parametrize("old_node", ["runs", "is stopped"])
def test_a_segment_that_the_old_node_has_prepared_meanwhile(start, address, tmp_path, old_node):
    old = start(address, tmp_path)
    old.exec("CREATE TABLE old (a)")
    delete(tmp_path, "-mindepth", "1")
    if old_node == "is stopped":
        support.end(old)
    (tmp_path / "open-9").write_bytes(bytes(4096))
    assert tables(start(address, tmp_path)) == []


def leave_open_segment(address, copy):
    code = f"support.running_node({address!r}, {str(copy)!r}).exec('CREATE TABLE kept (a);' + 'INSERT INTO kept VALUES (1);' * 9)"
    support.run_python(f"import os, support; {code}; os._exit(0)")
    assert (copy / "open-1").exists()


def test_the_old_node_leaves_a_restored_copy_alone(start, address, tmp_path):
    """The copy has an open log segment, which the old node would take for its own."""
    directory, copy = tmp_path / "node", tmp_path / "copy"
    leave_open_segment(address, copy)
    start(address, directory).exec("CREATE TABLE old (a)")
    directory.rename(tmp_path / "old")
    shutil.move(copy, directory)
    assert start(address, directory).query("SELECT count(*) AS n FROM kept") == [{"n": 9}]


def test_the_old_members_do_not_bring_the_data_back(start, tmp_path):
    addresses = [support.free_address() for _ in range(3)]
    for _ in range(2):
        nodes = [start(address, tmp_path / "all" / str(at), cluster=addresses) for at, address in enumerate(addresses)]
        with Client(addresses) as client:
            support.wait_until(lambda: [member.role for member in client.cluster()] == [0] * 3)
        assert [tables(node) for node in nodes] == [[]] * 3
        nodes[0].exec("CREATE TABLE t (a)")
        delete(tmp_path / "all")


def test_with_shares_a_node_until_its_directory_is_deleted(start, address, tmp_path):
    for expected in ([], ["t"], [], ["t"]):
        with Node(address, tmp_path / "node") as node:
            node.open_db("test.db")
            assert tables(node) == expected
            node.exec("CREATE TABLE IF NOT EXISTS t (a)")
        if expected:
            delete(tmp_path / "node")
    assert tables(start(address, tmp_path / "node")) == []


def contents(directory):
    return {path.name: path.is_dir() or hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.rglob("*")}


def refuses(node):
    try:
        node.exec("INSERT INTO old VALUES (1)")
    except NodeError as error:
        return "deleted, moved or replaced" in str(error)
    return False


@pytest.mark.parametrize("storage", ["memory", "file"])
@pytest.mark.parametrize("then", ["stop", "write", "start", "start without a lock file", "stop without a lock file"])
def test_a_copy_in_the_same_directory_stays_whole(start, address, tmp_path, monkeypatch, then, storage):
    """The directory keeps its inode, as a mount point does."""
    monkeypatch.setenv("DQLITEPY_STORAGE", storage)
    directory, copy = tmp_path / "node", tmp_path / "copy"
    leave_open_segment(address, copy)
    if then.endswith("without a lock file"):
        (copy / "dqlite-lock").unlink()
    expected = contents(copy)
    old = start(address, directory)
    old.exec("CREATE TABLE old (a)")
    support.wait_until((directory / "open-3").exists)
    delete(directory, "-mindepth", "1")
    for path in sorted(copy.iterdir()):
        path.rename(directory / path.name)
    if then == "write":
        support.wait_until(lambda: refuses(old))
    if not then.startswith("start"):
        support.end(old)
        assert {name for name, _ in expected.items() - contents(directory).items()} <= {"reserve"}
    # A kill while the directory has another name would let the next start begin without data.
    renamed = tmp_path.stat().st_mtime_ns
    assert start(address, directory).query("SELECT count(*) AS n FROM kept") == [{"n": 9}]
    assert tmp_path.stat().st_mtime_ns == renamed


@pytest.mark.parametrize("command", ["chown -R $(id -u) .", "chmod -R g+r .", "ln info.yaml linked"])
def test_a_node_outlives_its_lock_file(start, address, tmp_path, command):
    node = start(address, tmp_path)
    node.exec("PRAGMA user_version = 1")
    (tmp_path / "dqlite-lock").unlink()
    # The node may rename a file meanwhile.
    support.wait_until(lambda: subprocess.run(command, shell=True, cwd=tmp_path, check=False).returncode == 0)
    node.exec("CREATE TABLE kept (a);" + "INSERT INTO kept VALUES (randomblob(3000000));" * 12)
    node.stop()
    assert start(address, tmp_path).query("SELECT count(*) AS n FROM kept") == [{"n": 12}]


def test_a_start_names_the_forgotten_node_that_has_its_address(start, address, tmp_path):
    start(address, tmp_path / "first")
    with pytest.raises(NodeError, match="first has this address"):
        start(address, tmp_path / "second")


@pytest.mark.parametrize(("seed", "storage"), [(0, "memory"), (1, "file")])
def test_each_start_finds_the_rows_of_its_directory(start, address, tmp_path, monkeypatch, seed, storage):
    """The model is the list of rows in the directory. A node that no step stops is forgotten and keeps running."""
    monkeypatch.setenv("DQLITEPY_STORAGE", storage)
    choose, directory = random.Random(chosen_seed(seed)), tmp_path / "node"
    leave_open_segment(address, tmp_path / "killed")
    copies, rows, nodes, steps = [(tmp_path / "killed", [1] * 9)], [], [], []
    for turn in range(20):
        node = start(address, directory)
        nodes.append(node)
        node.exec("CREATE TABLE IF NOT EXISTS kept (a)")
        assert [row["a"] for row in node.query("SELECT a FROM kept ORDER BY rowid")] == rows, steps
        steps.append("start")
        for value in choose.sample(range(1000), choose.randrange(4)):
            node.exec(f"INSERT INTO kept VALUES ({value})")
            rows = [*rows, value]
        for step in choose.sample(["stop", "back up", "delete", "empty", "restore", "restore in place"], choose.randrange(3)):
            steps.append(step)
            if step in ("stop", "back up"):
                while nodes:
                    support.end(nodes.pop())
            elif directory.exists():
                delete(directory, *([] if step in ("delete", "restore") else ["-mindepth", "1"]))
                rows = []
            if step == "back up" and rows:
                copies.append((shutil.copytree(directory, tmp_path / f"copy-{turn}"), rows))
            if step.startswith("restore"):
                copy, rows = choose.choice([copies[0], copies[-1]])
                shutil.copytree(copy, directory, dirs_exist_ok=True)
