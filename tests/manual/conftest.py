"""The tests confirm what the README, the manual and the examples say."""

from library.conftest import node  # noqa: F401 (a fixture)
