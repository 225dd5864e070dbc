"""Programs that were written for the package dqlitepy, with one import or URL changed."""

import pytest
from sqlalchemy import create_engine, text
from support import free_address

import libdqlitepy

dqlitepy = pytest.importorskip("dqlitepy")
pytest.importorskip("dqlitepy.sqlalchemy")


@pytest.fixture
def theirs(address, tmp_path):
    node = dqlitepy.Node(address, tmp_path / "theirs")
    node.start()
    yield node
    node.stop()


def test_names():
    ours = set(dir(libdqlitepy))
    left_out = {
        "ErrorCode",  # error.code
        "ErrorSeverity",
        *("DqliteLibraryNotFound", "ResourceError", "ResourceLeakWarning", "MemoryError", "SegmentationFault"),  # never raised
        *("ClusterError", "ClusterJoinError", "ClusterConfigurationError", "ClusterQuorumLostError"),
        *("NodeShutdownError", "NodeAssertionError"),
        *("SafeErrorHandler", "ShutdownSafetyGuard", "safe_operation", "safe_cleanup", "handle_c_errors"),  # internal
    }
    assert set(dqlitepy.__all__) - ours == left_out


@pytest.mark.parametrize("package", [dqlitepy, libdqlitepy])
def test_the_flow_of_its_readme(package, tmp_path):
    first, second = (package.Node(free_address(), tmp_path / name) for name in "ab")
    first.start()
    second.start()
    with package.Client([first.address]) as client:
        client.add(second.id, second.address)
        assert client.leader() == first.address
        assert [(member.id, member.role_name) for member in client.cluster()] == [(first.id, "Voter"), (second.id, "Voter")]
    second.open_db("app.db")
    second.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
    second.begin()
    assert second.exec("INSERT INTO t (a) VALUES (1.5), ('x')") == (2, 2)
    second.commit()
    assert second.query("SELECT a FROM t") == [{"a": 1.5}, {"a": "x"}]
    with pytest.raises(package.NodeError) as caught:
        second.exec("INSERT INTO t (id) VALUES (1)")
    assert caught.value.code == 1019
    connection = package.dbapi.connect(second, "app.db")
    assert connection.cursor().execute("SELECT count(*) FROM t").fetchone() == (2,)
    connection.close()
    for node in (second, first):
        node.stop()
        assert not node.is_running


def test_its_nodes_are_taken(theirs):
    with libdqlitepy.connect(theirs, "a.db") as connection:
        connection.execute("CREATE TABLE t (a)")
    theirs.open_db("a.db")
    assert theirs.query("SELECT * FROM t") == []


def test_a_changed_url_uses_the_node_that_was_registered(theirs):
    dqlitepy.sqlalchemy.register_dqlite_node(theirs)
    with create_engine("libdqlitepy:///a.db").begin() as connection:
        connection.execute(text("CREATE TABLE t (a)"))
    theirs.open_db("a.db")
    assert theirs.query("SELECT * FROM t") == []
