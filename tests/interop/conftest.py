"""Clusters of our nodes and go-dqlite's: see mixed.py."""

import pytest

from . import mixed


def one_place(go, path):
    """Where a cluster lives; whatever still runs in it ends with the test."""
    path.mkdir()
    place = mixed.Place(go, path)
    yield place
    place.close()


@pytest.fixture
def place(go, tmp_path):
    yield from one_place(go, tmp_path / "place")


@pytest.fixture
def another_place(go, tmp_path):
    yield from one_place(go, tmp_path / "another")
