"""The SQLite extension, through Python's sqlite3. It becomes the default VFS of the process, and passes plain files on."""

import pytest
import support

from .hosts import marker


@pytest.fixture(scope="session")
def default_node(tmp_path_factory):
    return {"address": support.free_address(), "dir": tmp_path_factory.mktemp("node")}


@pytest.fixture
def node(request, default_node, tmp_path):
    """The settings of a node in this process. A parameter names the storage mode of a new one."""
    if mode := getattr(request, "param", None):
        return {"address": support.free_address(), "dir": tmp_path / "node", "storage": mode}
    return default_node


@pytest.fixture
def path(node, tmp_path):
    """A marker of a new database on that node."""
    return marker(tmp_path / "app.db", database=tmp_path.name, **node)
