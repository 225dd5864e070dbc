"""Programs in each language and framework attach with `dir` alone. test_attached.py has the other interfaces of Python."""

import subprocess

import pytest
from stores import ok
from support import nodejs
from support.languages import arguments, in_aio, in_c, in_django, in_go, in_node, in_rust
from support.program import servers


@pytest.mark.every_case
@pytest.mark.parametrize(
    "build",
    [
        in_aio,
        in_django,
        in_c,
        pytest.param(in_rust, marks=pytest.mark.long),
        pytest.param(in_go, marks=[pytest.mark.long, pytest.mark.needs("go", "pkg-config")]),
        pytest.param(in_node, marks=[pytest.mark.long, pytest.mark.needs("node", "npm", "registries", nodejs.TOOLS)]),
    ],
)
def test_a_program_writes_through_the_service(tmp_path, build):
    if build is in_django:
        pytest.importorskip("django")
    command = build(tmp_path)
    with servers(tmp_path / "cluster", 1, "--service") as cluster:
        directory = cluster.nodes[0].dir
        ok("--create", directory, "app.db", "CREATE TABLE t (a)")
        command += arguments(directory, ["INSERT INTO t VALUES (7)"])
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        assert ok(directory, "app.db", "SELECT a FROM t") == "7\n"
        assert not (tmp_path / "app.db").exists()
