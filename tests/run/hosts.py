"""Hosts on which `dqlitepy run` runs."""

import json
import os
import sqlite3
import subprocess
from contextlib import closing

from support import BUSY, PROGRAM, ROOT, wait_until
from support.mounts import mounts_below, unmount
from support.program import Server
from support.tools import need as need

PROGRAMS = ROOT / "build/programs"
IDLE = ("sleep", "3600")


def execute(*command, cwd=None, check=True, **variables):
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    done = subprocess.run(
        [*map(str, command)],
        cwd=cwd,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60 * BUSY,
    )
    assert done.returncode == 0 or not check, f"{command}: {done.returncode}: {done.stdout}{done.stderr}"
    return done


def plain_database(path, *values):
    path.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("CREATE TABLE t(a)")
        db.executemany("INSERT INTO t VALUES (?)", [[value] for value in values])
    return path


def plain_rows(path):
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as db:
        return [str(value) for (value,) in db.execute("SELECT a FROM t ORDER BY rowid")]


def is_placeholder(path):
    """Does not read the file, which `run` would warn of."""
    return path.exists() and path.stat().st_size == 1499


def unmount_below(folder):
    """Removes the mounts, covers and locks of killed `run`s at a folder and below it. Their wardens may come first."""
    for source, path, kind in mounts_below(folder):
        if kind.startswith("fuse") or source.startswith("dqlitepy-cover"):
            unmount(path)
    execute("find", folder, "-maxdepth", "1", "-type", "d", "-perm", "0", "-exec", "chmod", "755", "{}", ";", check=False)


class Host(Server):
    @property
    def folder(self):
        folder = self.cluster.work / f"folder{self.number}"
        # exist_ok would fail on the dead mount of a killed `run`.
        if folder.name not in os.listdir(folder.parent):
            folder.mkdir(exist_ok=True)
        return folder

    def run_words(self, options, program):
        if any(str(it).startswith("--files") for it in options) and not {"--mount", "--no-mount"} & set(options):
            options = (*options, "--no-mount")
        where = ("--dir", self.dir, "--address", self.address, "--cluster", self.list, "--databases", self.folder)
        return (PROGRAM, "run", *where, *options, "--", *program)

    def start(self, *options, program=IDLE, **variables):
        """Does not wait."""
        self.spawn_command(*self.run_words(options, program), **variables)
        return self

    def ready(self):
        self.wait_for_log(" serves ")
        return self

    def once(self, *options, program=("true",), check=True):
        """Runs `run` to its end."""
        return execute(*self.command(*self.run_words(options, program)), cwd=self.folder, check=check)

    def attach(self, *program, check=True, **variables):
        words = self.command(PROGRAM, "run", "--attach", self.dir, "--", *program)
        return execute(*words, cwd=self.folder, check=check, **variables)

    def sql(self, path, text):
        return self.attach("sqlite3", "-cmd", ".timeout 60000", path, text).stdout.splitlines()

    def rows(self, path):
        return self.sql(path, "SELECT a FROM t ORDER BY rowid")

    def manage(self, verb, *arguments, check=True):
        return execute(*self.command(PROGRAM, "folder", verb, self.dir, *arguments), check=check)

    def listed(self):
        return json.loads(self.manage("list", "--json").stdout)["databases"]

    def wait_for_files(self, *names):
        def found():
            return sorted(str(path.relative_to(self.folder)) for path in self.folder.rglob("*") if path.is_file())

        wait_until(lambda: found() == sorted(names), 10, found)
