"""Gives a case its database through each interface, either on plain SQLite or on the library."""

import asyncio
import ctypes
import os
import random
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from importlib import import_module
from pathlib import Path
from typing import Any

TOP = Path(__file__).resolve().parents[2]
LIBRARY = Path(os.environ.get("DQLITEPY_LIBRARY", TOP / "target/release/libdqlitepy.so")).absolute()
PROGRAM = Path(os.environ.get("DQLITEPY_PROGRAM", TOP / "target/release/dqlitepy")).absolute()


def built(name: str) -> str:
    """Returns the path of a file that sweep.py has compiled."""
    return f"{os.environ['SWEEP_BUILD']}/{name}"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        return int(unused.getsockname()[1])


class Side:
    """One run of a case. `keys` are those of `open`, and empty for plain SQLite.

    Each method that takes a `script` first runs those statements in one transaction.
    """

    def __init__(self, keys: dict[str, str], folder: str, number: int) -> None:
        self.keys, self.is_plain, self.name = keys, not keys, f"db{number}"
        self.folder, self.stack = tempfile.mkdtemp(dir=folder), ExitStack()
        self.stack.callback(shutil.rmtree, self.folder)
        self.path, self.random = f"{self.folder}/{self.name}", random.Random(1)
        self.query = "&".join(f"{key}={value}" for key, value in keys.items())
        # If this is not empty, the time of these processes counts in place of the side's own.
        self.servers: list[int] = []
        self.module: Any = import_module("sqlite3" if self.is_plain else "libdqlitepy")

    def open(self, suffix: str = "", **options: object) -> Any:
        if not self.is_plain:
            return self.module.open(self.name + suffix, timeout=120, **self.keys, **options)
        is_new = not os.path.exists(self.path + suffix)
        db = self.module.connect(self.path + suffix, check_same_thread=False, timeout=60, **options)
        if is_new:
            db.execute("PRAGMA journal_mode = WAL")
        return db

    def db(self, *script: str, **options: Any) -> Any:
        """Returns a connection that lasts as long as the case."""
        db = self.stack.enter_context(closing(self.open(**options)))
        if script:
            db.executescript(";\n".join(["BEGIN", *script, "COMMIT"]))
        return db

    def extension(self, *script: str) -> Any:
        self.db(*script)
        if self.is_plain:
            return self.db()
        self.module.register_vfs()
        db = import_module("sqlite3").connect(f"file:{self.name}?vfs=dqlitepy&{self.query}", uri=True, check_same_thread=False)
        return self.stack.enter_context(closing(db))

    def engine(self, *script: str) -> Any:
        sqlalchemy = import_module("sqlalchemy")
        self.db(*script)
        sqlalchemy.dialects.registry.register("libdqlitepy", "libdqlitepy.sqlalchemy", "Dialect")
        url = f"sqlite:///{self.path}" if self.is_plain else f"libdqlitepy:///{self.name}?{self.query}"
        engine = sqlalchemy.create_engine(url)
        self.stack.callback(engine.dispose)
        return engine

    def django(self, *script: str) -> Any:
        """Makes this database Django's default one, and returns its connection."""
        settings, connections = import_module("django.conf").settings, import_module("django.db").connections
        self.db(*script)
        name = self.path if self.is_plain else self.name
        if not settings.configured:
            engine = "django.db.backends.sqlite3" if self.is_plain else "libdqlitepy.django"
            settings.configure(DATABASES={"default": {"ENGINE": engine, "NAME": name, "OPTIONS": dict(self.keys)}})
            import_module("django").setup()
        connections["default"].settings_dict["NAME"] = name
        self.stack.callback(connections["default"].close)
        return connections["default"]

    def asyncio(self, *script: str) -> tuple[Any, Callable[[Any], Any]]:
        """Returns a connection, and the function that runs a coroutine."""
        self.db(*script)
        run = self.stack.enter_context(closing(asyncio.new_event_loop())).run_until_complete

        async def connect() -> Any:
            if self.is_plain:
                return await import_module("aiosqlite").connect(self.path)
            return await import_module("libdqlitepy.aio").open(self.name, **self.keys)

        db = run(connect())
        self.stack.callback(lambda: run(db.close()))
        return db, run

    def node(self, *script: str) -> tuple[Any, Any, Any]:
        """Returns the functions `exec` and `query` of corrected dqlitepy, and its DB-API connection."""
        db = self.db(*script, isolation_level=None)

        def query(sql: str) -> list[dict[str, object]]:
            cursor = db.execute(sql)
            names = [column[0] for column in cursor.description]
            return [dict(zip(names, row)) for row in cursor]  # noqa: B905, since a check would slow the baseline

        if self.is_plain:
            return db.execute, query, db
        dbapi = import_module("corrected.dbapi")
        node = dbapi.Node(self.keys["address"], self.keys["dir"])  # a second handle of the running node
        node.start()
        node.open_db(self.name)
        self.stack.callback(node.close)
        return node.exec, node.query, dbapi.connect(node, self.name)

    def c(self, *script: str) -> tuple[Callable[[str, int, int], int], Callable[[str], int]]:
        """Returns the functions `repeat` and `script` of calls.c."""
        self.db(*script)
        code = ctypes.CDLL(built("plain.so" if self.is_plain else "ours.so"))
        code.attach.restype = ctypes.c_void_p
        code.repeat.restype = ctypes.c_long
        db = ctypes.c_void_p(code.attach((self.path if self.is_plain else f"file:{self.name}?{self.query}").encode()))
        self.stack.callback(code.detach, db)
        return (lambda sql, first, end: code.repeat(db, sql.encode(), first, end)), (lambda sql: code.script(db, sql.encode()))

    def program(self, *words: object) -> bytes:
        done = subprocess.run([*map(str, words)], cwd=self.folder, stdin=subprocess.DEVNULL, capture_output=True, timeout=600)
        if done.returncode:
            raise RuntimeError(done.stderr.decode()[-400:])
        return done.stdout

    def shell(self, *commands: str) -> bytes:
        words = ("sqlite3", self.path) if self.is_plain else (PROGRAM, self.keys["address"], self.name)
        return self.program(*words, *commands)
