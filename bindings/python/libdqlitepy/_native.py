"""Loads the native module (bindings/python/native), which is optional and lies beside the library."""

from __future__ import annotations

import sys
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from pathlib import Path
from types import ModuleType

from libdqlitepy._library import lib

FILE_NAME = "libdqlitepy_python.so"
_INTERFACE = 1  # as in native/src/lib.rs. A checkout may still have the module of another commit


def _find() -> Path | None:
    # Free-threaded CPython would load the file and crash, because its objects have another layout.
    has_stable_abi = sys.implementation.name == "cpython" and "t" not in sys.abiflags
    if not has_stable_abi or "/" not in lib._name:
        return None
    library = Path(lib._name).absolute()
    file = library.with_name(FILE_NAME)
    try:
        # Other users may be able to add files to the library's folder.
        return file if file.lstat().st_uid == library.lstat().st_uid else None
    except OSError:
        return None


def _load(file: Path) -> ModuleType | None:
    loader = ExtensionFileLoader("dqlitepy_python", str(file))
    try:
        loaded = loader.create_module(ModuleSpec(loader.name, loader, origin=loader.path))
        loader.exec_module(loaded)
    except ImportError:  # for example in a subinterpreter with its own GIL
        return None
    return loaded if loaded.attach(lib._handle, _INTERFACE) else None


path = _find()
module = _load(path) if path else None
