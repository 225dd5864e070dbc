"""Provides dqlitepy with the wheel's corrections. The installed dqlitepy has none, like that of a bare library's user."""

import atexit
import functools
import importlib
import shutil
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from .paths import ROOT


def copy_dqlitepy(target: Path) -> None:
    """Copies the package to `target`, with the files that the wheel puts into it, except for the library's stub."""
    spec: Any = find_spec("dqlitepy")
    ignored = shutil.ignore_patterns("_lib", "__pycache__")
    for source in (Path(spec.origin).parent, ROOT / "packaging/wheel-files/dqlitepy"):
        shutil.copytree(source, target, ignore=ignored, dirs_exist_ok=True)


@functools.cache
def corrected() -> Any:
    """Imports such a copy as the package `corrected`. Its dialect has the URL corrected://."""
    from sqlalchemy.dialects import registry

    folder = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    copy_dqlitepy(Path(folder, "corrected"))
    sys.path.append(folder)
    importlib.import_module("corrected.sqlalchemy")
    registry.register("corrected", "corrected.sqlalchemy", "DQLiteDialect")
    return sys.modules["corrected"]
