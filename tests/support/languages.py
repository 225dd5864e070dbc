"""Builds one small program for each language and framework. It opens a database, and runs a text as one transaction.

Each function gets an empty folder, and returns a command. `arguments` gives that command's arguments.
"""

import subprocess
import sys
from pathlib import Path

from . import go, nodejs
from .crate import compile_with_crate
from .paths import LIBRARY, ROOT

Command = list[str | Path]

AIO = """
import asyncio, sys
from libdqlitepy import aio

async def main():
    async with aio.open("app.db", dir=sys.argv[1], autocommit=True) as connection:
        await connection.executescript(sys.argv[3])

asyncio.run(main())
"""
DJANGO = """
import django, sys
from django.conf import settings
from django.db import connection, transaction

settings.configure(DATABASES=dict(default=dict(ENGINE="libdqlitepy.django", NAME="app.db", OPTIONS=dict(dir=sys.argv[1]))))
django.setup()
with transaction.atomic():
    for sql in sys.argv[4].split(";"):
        connection.cursor().execute(sql)
"""
C = """
#include <dqlitepy.h>
int main(int argc, char **argv)
{
    dqlitepy_handle db;
    return dqlitepy_open(argv[2], &db) || dqlitepy_session_exec(db, argv[3], -1, 0, 0);
}
"""
RUST = """
fn main() -> dqlitepy::Result<()> {
    let words: Vec<String> = std::env::args().collect();
    dqlitepy::open(&words[2])?.execute_batch(&words[3])
}
"""
GO = """package main

import ("database/sql"; "log"; "os"; _ "dqlitepy")

func main() {
    db, err := sql.Open("dqlitepy", os.Args[2])
    if err == nil { _, err = db.Exec(os.Args[3]) }
    if err != nil { log.Fatal(err) }
}
"""
NODE = """
import { open } from "dqlitepy";
await (await open(process.argv[3])).executeMultiple(process.argv[5]);
"""


def script(statements: list[str]) -> str:
    return ";".join(["BEGIN IMMEDIATE", *statements, "COMMIT"])


def arguments(directory: Path, statements: list[str]) -> Command:
    """Attaches to the directory, and writes to app.db. Each program takes the forms that suit its interface."""
    return [directory, f"file:app.db?dir={directory}", script(statements), ";".join(statements)]


def written(path: Path, text: str) -> Path:
    path.write_text(text)
    return path


def in_aio(_: Path) -> Command:
    return [sys.executable, "-c", AIO]


def in_django(_: Path) -> Command:
    return [sys.executable, "-c", DJANGO]


def in_c(folder: Path) -> Command:
    for name in ("libdqlitepy.so", "libdqlitepy.so.0"):
        (folder / name).symlink_to(LIBRARY)
    link = [f"-L{folder}", "-ldqlitepy", f"-Wl,-rpath,{folder}"]
    subprocess.run(["cc", f"-I{ROOT}/include", written(folder / "main.c", C), "-o", folder / "main", *link], check=True)
    return [folder / "main"]


def in_rust(folder: Path) -> Command:
    return [compile_with_crate(written(folder / "main.rs", RUST), folder / "main")]


def in_go(folder: Path) -> Command:
    subprocess.run(["go", "build", "-o", folder / "main", written(folder / "main.go", GO)], env=go.install(folder), check=True)
    return ["env", f"LD_LIBRARY_PATH={folder}", folder / "main"]


def in_node(folder: Path) -> Command:
    nodejs.install(folder)
    return ["node", written(folder / "main.js", NODE)]
