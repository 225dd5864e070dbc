"""Starts the sqlite3 shell with the extension for `manage.py dbshell`."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, import-not-found, misc"

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence

from django.db.backends.sqlite3 import client

from libdqlitepy import _library
from libdqlitepy._binding.extension import ENTRY_POINT


class DatabaseClient(client.DatabaseClient):
    def runshell(self, parameters: Sequence[str]) -> None:
        # The shell would open a local file, and cannot name the cause of a wrong setting.
        self.connection.ensure_connection()
        uri = self.connection.get_connection_params()["database"]
        library = "".join(f"\\{byte:03o}" for byte in os.fsencode(_library.lib._name))
        commands = ["-cmd", f'.load "{library}" {ENTRY_POINT}', "-cmd", f".open {uri}", "-cmd", ".timeout 5000"]
        subprocess.run([self.executable_name, "-bail", *commands, ":memory:", *parameters], check=True)
