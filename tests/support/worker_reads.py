"""Checks that a program in another language answers its reads in its own process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from .metrics import metric_values
from .sharing import Interpreter

READS = 1000


@contextmanager
def serving_reads(folder: Path, address: str) -> Iterator[str]:
    """Runs a shared node whose table t has the row (id 1, n 7), and yields its URI. Most READS must not reach the node."""
    uri = f"file:app.db?dir={folder}/node&address={address}"
    with closing(Interpreter()) as node:
        node(f"c = db.open({uri!r}, autocommit=True)")
        node("c.executescript('CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 7)')")
        yield uri
        requests = sum(metric_values(node("db.metrics()"), "node_served_requests_total"))
        assert 0 < requests < READS / 2
