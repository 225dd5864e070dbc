"""Corrects the faults in the Python code of dqlitepy 0.1.0, without changing its files (docs/internals/python.md).

This package has no public interface. It does not import libdqlitepy, and calls the library that dqlitepy has loaded.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any

# The sources identify the release: its __version__ is wrong, and a frozen or copied package has no metadata.
_SOURCES = ("__init__.py", "_ffi.py", "client.py", "dbapi.py", "exceptions.py", "node.py", "sqlalchemy.py")
_DIGEST = "22ebda4b17cb63e790aba1619dbe7abada3bcc5b6e33ee63680a5ccff93e618c"


def load(name: str, correct: Callable[[Any], None]) -> None:
    """Turns the stand-in package `name` into dqlitepy's own module. Calls `correct` with it if the release is 0.1.0.

    The module object stays the same, because other threads may be waiting for its import.
    """
    module: Any = sys.modules[name]
    source = Path(module.__file__).parent.with_suffix(".py")
    if not source.exists():
        raise ModuleNotFoundError(f"No module named {name!r}: the source file {source} is missing", name=name)
    spec, loader = module.__spec__, SourceFileLoader(name, str(source))
    spec.loader, spec.origin, spec.submodule_search_locations = loader, str(source), None
    vars(module).clear()
    vars(module).update(__name__=name, __file__=spec.origin, __package__=spec.parent, __spec__=spec, __loader__=loader)
    loader.exec_module(module)
    if _is_known_release(source.parent):
        correct(module)


def _is_known_release(folder: Path) -> bool:
    try:
        return hashlib.sha256(b"".join((folder / name).read_bytes() for name in _SOURCES)).hexdigest() == _DIGEST
    except FileNotFoundError:
        return False
