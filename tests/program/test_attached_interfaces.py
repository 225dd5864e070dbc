"""Programs in each language and framework attach with `dir` alone. test_attached.py has the other interfaces of Python."""

import subprocess
import sys

import pytest
from stores import ok
from support import ROOT, go, nodejs
from support.crate import compile_with_crate
from support.paths import LIBRARY
from support.program import servers

INSERT = "INSERT INTO t VALUES (7)"

AIO = f"""
import asyncio, sys
from libdqlitepy import aio

async def main():
    async with aio.open("app.db", dir=sys.argv[1], autocommit=True) as connection:
        await connection.execute("{INSERT}")

asyncio.run(main())
"""
DJANGO = f"""
import django, sys
from django.conf import settings
from django.db import connection

settings.configure(DATABASES=dict(default=dict(ENGINE="libdqlitepy.django", NAME="app.db", OPTIONS=dict(dir=sys.argv[1]))))
django.setup()
connection.cursor().execute("{INSERT}")
"""
C = f"""
#include <dqlitepy.h>
int main(int argc, char **argv)
{{
    dqlitepy_handle db;
    return dqlitepy_open(argv[2], &db) || dqlitepy_session_exec(db, "{INSERT}", -1, 0, 0);
}}
"""
RUST = f"""
fn main() -> dqlitepy::Result<()> {{
    dqlitepy::open(&std::env::args().nth(2).unwrap())?.execute_batch("{INSERT}")
}}
"""
GO = f"""package main

import ("database/sql"; "log"; "os"; _ "dqlitepy")

func main() {{
    db, err := sql.Open("dqlitepy", os.Args[2])
    if err == nil {{ _, err = db.Exec("{INSERT}") }}
    if err != nil {{ log.Fatal(err) }}
}}
"""
NODE = f"""
import {{ open }} from "dqlitepy";
await (await open(process.argv[3])).execute("{INSERT}");
"""


def written(path, text):
    path.write_text(text)
    return path


def in_aio(_):
    return [sys.executable, "-c", AIO]


def in_django(_):
    pytest.importorskip("django")
    return [sys.executable, "-c", DJANGO]


def in_c(folder):
    for name in ("libdqlitepy.so", "libdqlitepy.so.0"):
        (folder / name).symlink_to(LIBRARY)
    link = [f"-L{folder}", "-ldqlitepy", f"-Wl,-rpath,{folder}"]
    subprocess.run(["cc", f"-I{ROOT}/include", written(folder / "main.c", C), "-o", folder / "main", *link], check=True)
    return [folder / "main"]


def in_rust(folder):
    return [compile_with_crate(written(folder / "main.rs", RUST), folder / "main")]


def in_go(folder):
    subprocess.run(["go", "build", "-o", folder / "main", written(folder / "main.go", GO)], env=go.install(folder), check=True)
    return ["env", f"LD_LIBRARY_PATH={folder}", folder / "main"]


def in_node(folder):
    nodejs.install(folder)
    return ["node", written(folder / "main.js", NODE)]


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
    command = build(tmp_path)
    with servers(tmp_path / "cluster", 1, "--service") as cluster:
        directory = cluster.nodes[0].dir
        ok("--create", directory, "app.db", "CREATE TABLE t (a)")
        arguments = [directory, f"file:app.db?dir={directory}"]
        done = subprocess.run([*command, *arguments], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        assert ok(directory, "app.db", "SELECT a FROM t") == "7\n"
        assert not (tmp_path / "app.db").exists()
