# ruff: noqa: N999 (PyInstaller prescribes the name)
"""Puts the library that the package has loaded into the frozen package's folder, which is searched first."""

import shutil
from pathlib import Path

from PyInstaller.config import CONF  # type: ignore[import-untyped]

from libdqlitepy import _native
from libdqlitepy._library import _NAMES
from libdqlitepy._pyinstaller import library_file

library = Path(library_file())
# PyInstaller keeps a file's name, and DQLITEPY_LIBRARY may have any.
if library.name != _NAMES[0]:
    library = shutil.copyfile(library, Path(CONF["workpath"], _NAMES[0]))
binaries = [(str(library), "libdqlitepy")]
if _native.module and _native.path:
    binaries.append((_native.path, "libdqlitepy"))
