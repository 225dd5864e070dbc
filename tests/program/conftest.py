"""Clusters of the program, and stores for backups."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from stores import KEYS, WEED, Bucket, Folder, Seaweed
from support import wait_until
from support.harness import Cluster
from support.program import servers
from support.tools import need

ACCOUNTS = ("AWS_", "AZURE_", "GOOGLE_", "DQLITEPY_METADATA_SERVICE", "SSL_CERT_FILE")


def pytest_itemcollected(item: pytest.Function) -> None:
    """Gives the tests of buckets to one worker, so that only one SeaweedFS runs."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if "bucket" in item.fixturenames or "bucket" in parameters.values():
        item.add_marker(pytest.mark.xdist_group("seaweed"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes for all tests of a module."""
    with servers(tmp_path_factory.mktemp("cluster"), 3) as made:
        yield made


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node, for tests that need no other one."""
    with servers(tmp_path_factory.mktemp("alone"), 1) as made:
        yield made


@pytest.fixture(scope="session")
def seaweed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Seaweed]:
    """One server for all tests."""
    need(WEED or "weed")
    server = Seaweed(tmp_path_factory.mktemp("seaweed"))
    try:
        wait_until(server.is_ready, 120, "the start of SeaweedFS")
        yield server
    finally:
        server.close()


@pytest.fixture
def isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No account or proxy of the machine is used, and safety copies go to the test's folder."""
    for name in [name for name in os.environ if name.startswith(ACCOUNTS) or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    """An empty folder."""
    return Folder(tmp_path / "store")


@pytest.fixture
def bucket(seaweed: Seaweed, monkeypatch: pytest.MonkeyPatch) -> Bucket:
    """An unused prefix, and the variables that lead to it."""
    for name, value in {**KEYS, "AWS_ENDPOINT_URL": seaweed.endpoint}.items():
        monkeypatch.setenv(name, value)
    return Bucket(seaweed)


@pytest.fixture(params=["folder", "bucket"])
def store(request: pytest.FixtureRequest) -> Any:
    """Each kind of store."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Cluster]:
    """A new cluster of one node."""
    with servers(tmp_path, 1) as made:
        yield made
