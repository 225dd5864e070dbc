"""Clusters that answer SQL over HTTP."""

import pytest

pytest.register_assert_rewrite("hrana.raw", "hrana.model")

from .servers import SqlCluster, new_database  # noqa: E402


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """One member for all tests of a module, which must leave it running."""
    with SqlCluster(tmp_path_factory.mktemp("member"), 1) as cluster:
        yield cluster.start()[1]


@pytest.fixture
def own_member(tmp_path):
    """A member for one test, which has not started yet."""
    with SqlCluster(tmp_path / "member", 1) as cluster:
        yield cluster[1]


@pytest.fixture(scope="module")
def running_trio(tmp_path_factory):
    with SqlCluster(tmp_path_factory.mktemp("trio"), 3) as cluster:
        yield cluster


@pytest.fixture
def trio(running_trio):
    """Three settled members for all tests of a module. Members that a test has ended start again."""
    return running_trio.start()


@pytest.fixture
def database():
    return new_database()


@pytest.fixture
def client(member, database):
    """A stream of an empty database."""
    return member.client(database)
