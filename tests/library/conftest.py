"""The tests run dqlitepy 0.1.0, as PyPI ships it, on our library."""

import pytest
import support
from support.harness import Cluster


@pytest.fixture
def node(tmp_path, address):
    """A running node with the database test.db open; it is really stopped afterwards."""
    node = support.running_node(address, tmp_path / "node")
    yield node
    support.end(node)


@pytest.fixture
def remote(tmp_path):
    """The same with id 1 in a process of its own, so that what kills it fails one test only."""
    with Cluster(tmp_path, 1, listed=False) as cluster:
        node = cluster[1].start().open_db()
        yield node
        node.worker.ok("destroy")
