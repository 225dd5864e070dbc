"""Nodes for the tests: one for all tests of a file, and a database of its own for each test."""

import itertools

import pytest
from support import free_address

import libdqlitepy

collect_ignore = ["dialect"]  # SQLAlchemy's suite brings its own plugin: `bindings/python/test --all` runs it by itself

_names = itertools.count()


@pytest.fixture
def address():
    return free_address()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = libdqlitepy.Node(free_address(), tmp_path_factory.mktemp("node"))
    node.start()
    yield node
    node.close()


@pytest.fixture
def database():
    return f"test{next(_names)}.db"


@pytest.fixture
def connection(node, database):
    connection = libdqlitepy.connect(node, database)
    yield connection
    connection.close()
