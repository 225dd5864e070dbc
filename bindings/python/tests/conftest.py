"""Nodes for the tests: one for all tests of a file, and a database of its own for each test."""

import itertools
import subprocess
from pathlib import Path

import pytest
from support import free_address

import libdqlitepy
from libdqlitepy import _native, _steps

_names = itertools.count()


# The package must cause no warning. Objects and threads that other suites left in this process do not count.
WARNINGS = [
    "error",
    r"ignore:The dbapi\(\) classmethod on dialect classes",
    "ignore::ResourceWarning",
    # Many tests never commit their tables. test_porting.py checks this warning.
    "ignore:a transaction was rolled back .* after its (CREATE|DROP)",
    "ignore:(?s)(?!.*bindings/python/):pytest.PytestUnraisableExceptionWarning",
    "ignore:(?s)(?!.*bindings/python/):pytest.PytestUnhandledThreadExceptionWarning",
]


def pytest_itemcollected(item):
    if Path(__file__).parent in item.path.parents:
        item.add_marker(pytest.mark.filterwarnings(*WARNINGS))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = libdqlitepy.Node(free_address(), tmp_path_factory.mktemp("node"))
    node.start()
    yield node
    node.close()


@pytest.fixture(params=["native", "ctypes"])
def steps(request, monkeypatch):
    """Runs a test with the native module and without it. Name it before `connection`."""
    if request.param == "ctypes":
        for name, function in _steps.WITH_CTYPES.items():
            monkeypatch.setattr(_steps, name, function)
    elif not _native.path:
        pytest.skip("the native module is not beside the library; make python-module builds it")
    else:
        assert _native.module, f"{_native.path} cannot be used; run make python-module"
    return request.param


@pytest.fixture
def database():
    return f"test{next(_names)}.db"


@pytest.fixture
def connection(node, database):
    connection = libdqlitepy.connect(node, database)
    yield connection
    connection.close()


@pytest.fixture
def certificate(tmp_path):
    """One that all members share."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=cluster"
    files = [tmp_path / "cluster.crt", tmp_path / "cluster.key"]
    made = ["-addext", "subjectAltName=DNS:cluster", "-out", files[0], "-keyout", files[1]]
    subprocess.run([*command.split(), *made], check=True, capture_output=True)
    files[1].chmod(0o600)
    return libdqlitepy.Tls(*files)
