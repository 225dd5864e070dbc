"""The examples do what they say, twice in the same directory."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import LIBRARY, ROOT
from support.tools import need

import libdqlitepy


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, timeout=240, **options)


def compile_example(name, tmp_path, language="c"):
    (tmp_path / "libdqlitepy.so").symlink_to(LIBRARY)
    soname = run("readelf", "-d", LIBRARY).stdout.split("Library soname: [")[1].split("]")[0]
    if not (tmp_path / soname).exists():
        (tmp_path / soname).symlink_to(LIBRARY)
    compiler = {"c": ["cc", "-std=c99"], "cpp": ["c++", "-std=c++11"]}[language]
    source = ROOT / f"examples/{language}/{name}.{language}"
    strict = ["-Wall", "-Wextra", "-Wpedantic", "-Werror", f"-I{ROOT}/include", f"-L{tmp_path}"]
    built = run(*compiler, *strict, source, "-o", tmp_path / name, "-ldqlitepy", f"-Wl,-rpath,{tmp_path}")
    assert (built.returncode, built.stderr) == (0, "")
    return tmp_path / name


def test_function_c(tmp_path, address):
    need(Path("/usr/include/sqlite3ext.h"))
    result = run(compile_example("function", tmp_path), tmp_path / "data", address)
    assert (result.returncode, result.stdout, result.stderr) == (0, '[{"degrees":99.5}]\n', "")


def test_election_c(tmp_path, address):
    program = compile_example("election", tmp_path)
    with libdqlitepy.Node(address, tmp_path / "data") as node, ThreadPoolExecutor(3) as pool:
        results = list(pool.map(lambda name: run(program, f"file:job.db?cluster={address}", name), "abc"))
        steps = libdqlitepy.connect(node, "job.db").execute("SELECT number FROM step ORDER BY id").fetchall()
    assert [(it.returncode, it.stdout, it.stderr) for it in results] == [(0, f"{name} is elected\n", "") for name in "abc"]
    assert steps == [(1,)] * 20 + [(2,)] * 20 + [(3,)] * 20


@pytest.mark.parametrize("language", ["c", "cpp"])
def test_hello(tmp_path, address, language):
    program, uri = compile_example("hello", tmp_path, language), f"file:hello.db?dir={tmp_path}/data&address="
    for ids in ((1, 2), (3, 4)):
        result = run(program, uri + address)
        assert (result.returncode, result.stderr) == (0, "")
        assert result.stdout == f"id 1 exists already\n{ids[1]}: world\n{ids[0]}: hello\n"
    result = run(program, uri + "nonsense")
    assert result.returncode == 1 and "address" in result.stderr

    # If the second row fails, the first one is rolled back.
    with libdqlitepy.Node(address, tmp_path / "other") as node:
        db = libdqlitepy.connect(node, "hello.db", autocommit=True)
        db.execute("CREATE TABLE greeting (id INTEGER PRIMARY KEY, text CHECK (text != 'world'))")
        result = run(program, f"file:hello.db?cluster={address}")
        assert result.returncode == 1 and re.match("SQLITE_CONSTRAINT: .*CHECK", result.stderr)
        assert db.execute("SELECT * FROM greeting").fetchall() == []


def run_python(name, *arguments):
    return run(sys.executable, ROOT / "examples/python" / name, *arguments, env=dict(os.environ))


def test_hello_py(tmp_path, address):
    for _ in range(2):
        result = run_python("hello.py", tmp_path / "data", address)
        assert result.returncode == 0, result.stderr
        lines = result.stdout.splitlines()
        assert lines[:2] == ["1 hello", "2 world"] and lines[3] == f"the leader is {address}"
        assert lines[2].startswith("1019 ") and "UNIQUE constraint failed: greeting.text" in lines[2]


def test_alchemy_py(tmp_path, address):
    for ids in ((1, 2), (3, 4)):
        result = run_python("alchemy.py", tmp_path / "data", address)
        assert result.returncode == 0, result.stderr
        assert result.stdout.splitlines() == [f"{ids[1]} Bob None", f"{ids[0]} Ada 1.65"]


@pytest.mark.long
def test_cluster_of_the_demo(tmp_path):
    host = f"127.62.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
    result = run(sys.executable, ROOT / "examples/demo/cluster.py", tmp_path, host, "1", env=dict(os.environ))
    assert (result.returncode, result.stderr) == (0, ""), result.stdout
    first, killed, last, _, replayed = result.stdout.splitlines()
    # Node 1 leads at first, but on a busy machine the lead may move before the kill.
    gone, heir = re.search(r"node ([123]), the leader: node ([123]) leads", killed).groups()
    assert gone != heir
    assert "acknowledged rows are there, each once" in last
    assert "COMMIT succeeds: Ada has 70, Bob has 30" in replayed
