"""These tests have a process of their own, because loading the extension changes its default VFS."""

import pytest
from hosts import marker

# isort: split
import support
from processes import Members


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    """The settings of a node in this process."""
    return {"address": support.free_address(), "dir": tmp_path_factory.mktemp("node")}


@pytest.fixture
def path(node, tmp_path):
    """A marker of a new database on that node."""
    return marker(tmp_path / "app.db", database=tmp_path.name, **node)


@pytest.fixture
def three(tmp_path):
    with Members(tmp_path, 3) as members:
        yield members
