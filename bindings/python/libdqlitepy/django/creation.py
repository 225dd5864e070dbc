"""Creates test databases on a temporary node, so that tests never reach the configured cluster."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, import-not-found, misc"

from __future__ import annotations

import shutil
import socket
import sqlite3
import sys
import tempfile
from collections.abc import Mapping
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.creation import BaseDatabaseCreation

from libdqlitepy import Node
from libdqlitepy.django.options import sqlite_options


class _TestNode:
    """A node with a temporary folder, which also holds the markers of its databases.

    All aliases share it, because a lease fences only the databases of its own cluster.
    """

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        self.folder = Path(tempfile.mkdtemp(prefix="dqlitepy-test-"))
        self.node = Node(f"127.0.0.1:{port}", self.folder / "data")
        self.node.start()
        self._users = self._names = 0

    def add_user(self) -> Path:
        """Returns the path of a new database."""
        self._users, self._names = self._users + 1, self._names + 1
        return self.folder / ("test" if self._names == 1 else f"test-{self._names}")

    def create_marker(self, path: str | Path) -> None:
        Path(path).write_text(f"dqlitepy marker 1\ncluster = {self.node.address}\nend\n")

    def remove_user(self) -> None:
        self._users -= 1
        if not self._users:
            _shared_node.cache_clear()
            self.node.close()
            shutil.rmtree(self.folder)


_shared_node = cache(_TestNode)


def _copy(source: str | Path, target: str | Path) -> None:
    with closing(sqlite3.connect(source)) as reader, closing(sqlite3.connect(target)) as writer:
        reader.backup(writer)


class DatabaseCreation(BaseDatabaseCreation):
    @staticmethod
    def is_in_memory_db(database_name: object) -> bool:
        return False

    def test_db_signature(self) -> tuple[object, ...]:
        settings = self.connection.settings_dict
        options = settings["OPTIONS"]
        place = (str(options.get(key)) for key in ("database", "address", "dir", "cluster"))
        return (settings["ENGINE"], str(settings["NAME"]), *place, settings["TEST"]["NAME"])

    def create_test_db(self, *arguments: Any, **options: Any) -> Any:
        settings = self.connection.settings_dict
        name = Path(settings["NAME"]).absolute()
        self._kept = Path(settings["TEST"]["NAME"] or name.with_name(f"test_{self.connection.alias}_{name.name}")).absolute()
        if self._kept.resolve() == name.resolve() or (self._kept.exists() and not _is_local_database(self._kept)):
            raise ImproperlyConfigured(f"{self._kept} cannot hold the test database for --keepdb: set another NAME in TEST")
        self._options = settings["OPTIONS"]
        self._node = _shared_node()
        self._path = self._node.add_user()
        try:
            return super().create_test_db(*arguments, **options)
        except BaseException:
            self.connection.close()
            self._node.remove_user()
            raise

    def _get_test_db_name(self) -> str:
        return str(self._path)

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        name = self._get_test_db_name()
        self._node.create_marker(name)
        if self._kept.exists() and keepdb:
            _copy(self._kept, name)
        elif self._kept.exists():
            if not autoclobber and input(f"Type 'yes' to delete the kept test database {self._kept}: ") != "yes":
                self.log("Tests cancelled.")
                sys.exit(1)
            self._kept.unlink()
        self.set_as_test_mirror({"NAME": name})
        return name

    def set_as_test_mirror(self, primary_settings_dict: Mapping[str, Any]) -> None:
        self.connection.close()
        settings = self.connection.settings_dict
        settings.update(NAME=primary_settings_dict["NAME"], OPTIONS=sqlite_options(settings))

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        clone = self.get_test_db_clone_settings(suffix)["NAME"]
        self._node.create_marker(clone)
        _copy(self._get_test_db_name(), clone)

    def destroy_test_db(
        self, old_database_name: str | None = None, verbosity: int = 1, keepdb: bool = False, suffix: str | None = None
    ) -> None:
        super().destroy_test_db(old_database_name, verbosity, keepdb, suffix)
        if suffix is not None:
            return
        try:
            if keepdb:
                _copy(self._get_test_db_name(), self._kept)
        finally:
            self._node.remove_user()
        if old_database_name is not None:
            self.connection.settings_dict["OPTIONS"] = self._options

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        """Does nothing: the test database and its clones end with the node."""


def _is_local_database(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(16) == b"SQLite format 3\0"
