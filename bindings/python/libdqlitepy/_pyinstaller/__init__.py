"""Hooks that add the native library to a program that PyInstaller freezes. It finds them by an entry point."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

from libdqlitepy._library import lib


def hook_dirs() -> list[str]:
    return [str(Path(__file__).parent)]


def library_file() -> str:
    """Returns the path of the loaded library, also if the dynamic linker has found it by its name."""
    info = (ctypes.c_char_p * 4)()  # Dl_info, which begins with the path
    if not ctypes.CDLL(None).dladdr(lib.dqlitepy_version_number, info) or not (path := info[0]):
        raise OSError(f"the file of {lib._name} was not found: set DQLITEPY_LIBRARY to its path")
    return os.fsdecode(path)
