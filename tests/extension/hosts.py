"""Programs that use the extension through Python's sqlite3: this one, and others that run the code they are sent."""

from __future__ import annotations

import ast
import os  # noqa: F401 (for the code that a Host is sent)
import sqlite3
import subprocess
import sys
from pathlib import Path
from typing import Any

import libdqlitepy

libdqlitepy.register_vfs()


def marker(path: Path, **settings: object) -> Path:
    text = "".join(["dqlitepy marker 1\n", *(f"{key} = {value}\n" for key, value in settings.items()), "end\n"])
    path.write_text(text + "\n" * (len(text.encode()) % 512 == 0))
    return path


def connect(path: object, **options: Any) -> sqlite3.Connection:
    return sqlite3.connect(str(path), isolation_level=None, check_same_thread=False, **options)


def one(db: Any, sql: str, *parameters: object) -> Any:
    return db.execute(sql, parameters).fetchall()[0][0]


class Host:
    """Another process, with the connection `db`. Use it in a with statement, which ends the process."""

    def __init__(self, path: Path, *wrapper: str) -> None:
        command = [*wrapper, sys.executable, __file__, str(path)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Host:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def send(self, code: str) -> None:
        print(repr(code), file=self.process.stdin, flush=True)

    def receive(self) -> Any:
        """Returns what the code has assigned to `result`."""
        assert self.process.stdout
        result, error = ast.literal_eval(self.process.stdout.readline())
        assert not error, error
        return result

    def sql(self, text: str) -> Any:
        self.send(f"result = db.execute({text!r}).fetchall()")
        return self.receive()


def serve(path: str) -> None:
    db = connect(path, timeout=60)
    names: dict[str, Any] = {"db": db, "path": path, **globals()}
    for line in sys.stdin:
        try:
            exec(ast.literal_eval(line), names)
            print((names.pop("result", None), None), flush=True)
        except sqlite3.Error as error:
            print((None, f"{error}: {one(db, 'PRAGMA dqlitepy_error')}"), flush=True)


if __name__ == "__main__":
    serve(sys.argv[1])
