"""Markers as people write, delete, move and copy them. None of that may silently open other data."""

import re
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
import support
from libdqlitepy import sqlite3 as ours

from .hosts import Host, connect, marker, one

TABLE = "CREATE TABLE t AS SELECT 7 AS a"
TRACE = ".app.db.dqlitepy"
TEXT = "dqlitepy marker 1\n# a comment\ndatabase = {name}\naddress = {address}\ndir = {dir}\nend\n"


def refusal(path):
    """Returns why the database cannot be opened."""
    with closing(connect(path)) as db:
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            db.execute("CREATE TABLE other(a)")
        return one(db, "PRAGMA dqlitepy_error")


def warning(path):
    with closing(connect(path)) as db:
        return one(db, "PRAGMA dqlitepy_warning")


def padded(text, size):
    return text + "\n" * (size - len(text))


@pytest.mark.parametrize(
    "save",
    [
        pytest.param(lambda text: "# Managed by Ansible\n\n" + text, id="comment at the top"),
        pytest.param(lambda text: "\n" + text.replace("\n", "\n    "), id="indented"),
        pytest.param(lambda text: text.replace("# a", "; a").replace("end", "// the end\nend"), id="other comments"),
        pytest.param(lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"), id="Notepad"),
        pytest.param(lambda text: text.replace("\n", "\r\n").encode("utf-16"), id="PowerShell"),
        pytest.param(lambda text: text.replace("\n", "\r"), id="carriage returns"),
        pytest.param(lambda text: text.replace("comment", "café").encode("latin-1"), id="Latin-1"),
        pytest.param(lambda text: text.replace("database", "Database").replace("end", "END"), id="capitals"),
        pytest.param(lambda text: re.sub(" = (.*)", '\xa0=\t"\\1"', text), id="quotes"),
        pytest.param(lambda text: padded(text, 512), id="512 bytes"),
        pytest.param(lambda text: padded(text, 4096), id="4096 bytes"),
    ],
)
def test_a_marker_works_as_editors_save_it(path, node, save):
    connect(path).execute(TABLE)
    saved = save(TEXT.format(name=path.parent.name, **node))
    path.write_bytes(saved if isinstance(saved, bytes) else saved.encode())
    db = connect(path)
    db.execute("UPDATE t SET a = a + 1")
    assert one(db, "SELECT a FROM t") == 8
    assert {file.name for file in path.parent.iterdir()} == {"app.db", TRACE}


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("data\n", "data\t# on the SSD\n", "line 5: dir"),
        ("data\n", "data# on the SSD\n", "a comment"),
        ("data\n", "data // on the SSD\n", "a comment"),
        ("data\n", "data,\n", "punctuation"),
        ("data\n", "~/data\n", "nothing expands"),
        ("data\n", '"${STATE}/data"\n', "nothing expands"),
        ("data\n", "data\u200b\n", "invisible"),
        ("data\n", '"data" # on the SSD\n', "quotes or a comment"),
        (":1\n", ":1\t# the first host\n", "a comment"),
        ("dqlitepy", "---\ndqlitepy", "line 1"),
        ("dir =", "dir:", "line 5"),
        ("# a comment", "pipelined_commits = yes", "a setting of sessions"),
        pytest.param("# a comment", "# a comment\n" * 2000, "16 KiB", id="long"),
    ],
)
def test_a_mistake_fails_with_its_cause_and_creates_nothing(tmp_path, old, new, cause):
    path = tmp_path / "app.db"
    path.write_text(TEXT.format(name="app.db", address="127.0.0.1:1", dir="data").replace(old, new))
    assert cause in refusal(path)
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_name_that_is_not_utf8_is_not_called_empty(tmp_path):
    assert "not UTF-8" in refusal(marker(tmp_path / "caf\udce9.db", cluster="127.0.0.1:1"))


@pytest.mark.parametrize("rest", [" ; main", "\t# main", ";"])
def test_a_comment_in_a_name_opens_no_empty_database(path, node, rest):
    connect(path).execute(TABLE)
    assert "a comment" in refusal(marker(path, database=path.parent.name + rest, **node))


def test_doubtful_values_that_have_data_keep_their_meaning(tmp_path):
    path, address = tmp_path / "app.db", support.free_address()
    with Host(marker(path, database="'app ; main'", address=address, dir="'data\t# SSD'")) as host:
        host.sql(TABLE)
    with Host(marker(path, database="app ; main", address=address, dir="data\t# SSD")) as host:
        assert host.sql("SELECT a FROM t") == [(7,)]
        assert host.sql("PRAGMA dqlitepy_warning")[0][0].count("what looks like a comment") == 2


def test_looking_at_a_small_database_keeps_its_locks(tmp_path):
    db = connect(tmp_path / "plain.db")
    db.executescript(f"{TABLE}; BEGIN IMMEDIATE")
    connect(tmp_path / "plain.db").close()
    code = "import sqlite3; sqlite3.connect('plain.db', timeout=0).execute('BEGIN IMMEDIATE')"
    assert b"locked" in subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, check=False).stderr


@pytest.mark.parametrize("remove", [lambda path: path.unlink(), lambda path: path.write_text("")], ids=["deleted", "emptied"])
def test_a_removed_marker_does_not_become_a_local_file(path, remove):
    text = path.read_text()
    with closing(connect(path)) as db:
        db.execute(TABLE)
    remove(path)
    assert TRACE in refusal(path)
    path.with_name(TRACE).unlink()
    assert "deleted or emptied after this process had opened it" in refusal(path)
    assert not any(file.read_bytes() for file in path.parent.iterdir())
    path.write_text(text)
    assert one(connect(path), "SELECT a FROM t") == 7


def test_the_next_process_opens_no_local_file_in_the_place_of_a_marker(path, node):
    connect(path).executescript(f"{TABLE}; VACUUM INTO '{path}.plain'")
    path.unlink()
    with Host(path) as host:
        assert "deleted or emptied" in host.sql("PRAGMA dqlitepy_error")[0][0] and not path.exists()
        path.with_suffix(".db.plain").replace(path)
        host.send("result = one(connect(path), 'PRAGMA dqlitepy_error')")
        assert "replaced by a local file" in host.receive()
    path.unlink()
    # Keys name the database without a marker.
    assert one(ours.connect(f"file:{path}?database={path.parent.name}", **node), "SELECT a FROM t") == 7


def test_a_removed_link_to_a_marker_does_not_become_a_local_file(path):
    first, second = path.with_name("release") / "db", path.with_name("current")
    first.parent.mkdir()
    first.symlink_to("../current")
    second.symlink_to(path)
    with closing(connect(first)) as db:
        db.execute(TABLE)
    for link in (second, first):
        link.unlink()
        assert f".{link.name}.dqlitepy" in refusal(first) and not link.exists()
    # A link that leads to a local file is no accident.
    first.symlink_to("local.db")
    with closing(connect(first)) as db:
        db.execute(TABLE)


def test_a_forked_child_knows_the_markers_of_its_parent(tmp_path):
    with Host(marker(tmp_path / "app.db", cluster="127.0.0.1:1")) as parent:
        parent.send("""
os.unlink(path)
if (child := os.fork()) == 0:
    os._exit(len(connect(path).execute("PRAGMA dqlitepy_error").fetchall()))
result = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
""")
        assert parent.receive() == 1


def test_a_backup_in_the_place_of_the_marker_is_a_plain_file_once_the_trace_is_deleted(path):
    with closing(connect(path)) as db:
        db.executescript(f"{TABLE}; VACUUM INTO '{path}.plain'")
    path.with_suffix(".db.plain").replace(path)
    assert f"delete {path.with_name(TRACE)}" in refusal(path)
    path.with_name(TRACE).unlink()
    with closing(connect(path)) as db:
        assert db.execute("PRAGMA dqlitepy_database").fetchall() == [] and one(db, "SELECT a FROM t") == 7
    path.unlink()
    connect(path).execute(TABLE)


@pytest.mark.parametrize("has_dir", [True, False])
def test_a_second_marker_with_the_same_default_name_is_refused(node, tmp_path, has_dir):
    connect(marker(tmp_path / "start.db", **node)).execute("PRAGMA schema_version")
    settings = node if has_dir else {"cluster": node["address"]}
    first, second = (tmp_path / folder / f"{tmp_path.name}.db" for folder in "ab")
    for path in (first, second):
        path.parent.mkdir()
        marker(path, **settings)
    with Host(first) as other:
        assert other.sql("PRAGMA dqlitepy_warning") == [("",)]
    assert f"{second} and {first} name the same database" in refusal(second)
    assert "name the same database" in warning(marker(second, database=second.name, **settings))
    assert warning(marker(second, alias="yes", **settings)) == ""
    first.unlink()
    assert warning(marker(second, **settings)) == ""


@pytest.mark.parametrize("order", [1, -1])
def test_a_marker_that_chooses_the_database_of_another_locks_neither_out(node, tmp_path, order):
    name = f"{tmp_path.name}.db"
    first, second = [marker(tmp_path / name, **node), marker(tmp_path / "worker.db", database=name, **node)][::order]
    connect(first).execute(TABLE)
    assert "name the same database" in warning(second)
    assert one(connect(second), "SELECT a FROM t") == 7


def test_a_copy_of_a_marker_without_its_first_path_gets_a_warning(path):
    connect(path).execute(TABLE)
    copy = shutil.copy(path, path.with_name("copy.db"))
    assert "name the same database" in warning(copy)
    assert one(connect(copy), "SELECT a FROM t") == 7


def test_a_moved_marker_without_its_first_path_gets_a_warning(tmp_path):
    path = marker(tmp_path / "app.db", address=support.free_address(), dir="data")
    with Host(path) as host:
        host.sql(TABLE)
    with Host(path) as host:
        assert host.sql("PRAGMA dqlitepy_warning") == [("",)]
    (tmp_path / "new").mkdir()
    with Host(path.rename(tmp_path / "new/app.db")) as host:
        assert "starts a new, empty cluster" in host.sql("PRAGMA dqlitepy_warning")[0][0]
