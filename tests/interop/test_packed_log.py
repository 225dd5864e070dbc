"""go-dqlite refuses a packed log. Where it has set one of 0.8 aside, our start and our tools say so."""

import shutil
from contextlib import closing

import libdqlitepy
import pytest
from support import damage, godqlite, program, start_node
from support.log_formats import GUARD, MARK, contents
from support.network import free_address
from support.tools import need

from .newer_godqlite import NewerGoDqlite


@pytest.fixture(scope="module")
def newer():
    need("registries")
    try:
        return NewerGoDqlite()
    except godqlite.Missing as reason:
        pytest.skip(str(reason))


def add_rows(directory, count, storage="file"):
    """Runs our node, whose address is the directory's name, and returns the number of all rows."""
    node = start_node(directory.name, directory, storage=storage, settings={"packed_log": storage == "file"})
    with closing(node), closing(libdqlitepy.connect(node=node, database="demo", autocommit=True)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t(v)")
        for number in range(count):
            db.execute("INSERT INTO t VALUES (?)", (number,))
        return db.execute("SELECT count(*) FROM t").fetchone()[0]


@pytest.mark.parametrize("version", ["go", "newer"])
@pytest.mark.parametrize("state", ["one segment", "two segments", "open segment", "without the mark"])
def test_go_dqlite_refuses_until_the_log_is_unpacked(tmp_path, address, request, version, state):
    programs, directory = request.getfixturevalue(version), tmp_path / address
    rows = add_rows(directory, 50)
    if state == "two segments":
        rows = add_rows(directory, 5)
    elif state == "open segment":
        max(directory.glob("0*")).rename(directory / "open-1")
    elif state == "without the mark":
        shutil.rmtree(directory / MARK)
    before = contents(directory)
    command = [*programs.command("dqlite-demo"), "-a", free_address(), "-d", address, "-D", tmp_path]
    done = godqlite.run(*command, env=programs.environment, seconds=20)
    assert done.returncode != 0 and "closed segment" in done.stderr, done
    assert contents(directory) | {".probe": before[".probe"]} == before
    assert add_rows(directory, 0, "memory") == rows
    demo = godqlite.Demo(programs, tmp_path, address)
    try:
        assert programs.ask(address, "SELECT count(*) FROM t").split()[-1] == str(rows)
    finally:
        demo.end()


@pytest.mark.parametrize(("writes", "has_mark"), [(0, True), (70, True), (70, False)])
def test_a_log_that_go_dqlite_has_set_aside_stops_the_start(tmp_path, address, newer, writes, has_mark):
    """With 70 writes, go-dqlite's log grows beyond the end that the manifest knows."""
    directory = tmp_path / address
    add_rows(directory, 50)
    (directory / GUARD).unlink(missing_ok=True)
    if not has_mark:
        shutil.rmtree(directory / MARK)
    demo = godqlite.Demo(newer, tmp_path, address)
    try:
        assert all(demo.put(f"key{number}", "value") for number in range(writes))
    finally:
        demo.end()
    before = contents(directory)
    with pytest.raises(libdqlitepy.Error, match="corrupt-.* another program"):
        add_rows(directory, 0)
    for command, *more in [["doctor"], ["extract", tmp_path / "out"]]:
        done = program.run(command, directory, *more)
        assert done.returncode == 1 and "another program" in done.stdout + done.stderr, done
    assert program.run("recover", "--yes", directory).returncode == 1
    assert contents(directory) == before and not damage.inspect(directory)["commands"]
    # Follows the advice of the error: removes go-dqlite's segments, and puts ours back.
    for segment in [*sorted(directory.glob("0*"))[1:], *directory.glob("open-*")]:
        segment.unlink()
    for path in directory.glob("corrupt-*"):
        path.rename(directory / path.name.split("-", 2)[2])
    assert add_rows(directory, 0) == 50 and (directory / GUARD).exists()
