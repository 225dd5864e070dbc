"""Projects that take the same address one after another."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from .sharing import Interpreter


@contextmanager
def project(folder: Path, address: str) -> Iterator[None]:
    """Runs a lone node whose table t has one row with the folder's name. That row must remain."""
    with closing(Interpreter()) as node:
        node(f"c = db.open('app.db', dir={str(folder)!r}, address={address!r}, autocommit=True)")
        node(f"c.executescript(\"CREATE TABLE t (a); INSERT INTO t VALUES ('{folder.name}')\")")
        yield
        assert node("c.execute('SELECT a FROM t').fetchall()") == [[folder.name]]
        node("db.shutdown()")
