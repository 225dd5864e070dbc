"""Loads the native module (bindings/python/native), which is optional and lies beside the library."""

from __future__ import annotations

import os
import sys
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from types import ModuleType

from libdqlitepy._library import lib

FILE_NAME = "libdqlitepy_python.so"
_INTERFACE = 3  # as in native/src/lib.rs. A checkout may still have the module of another commit


def _find() -> str | None:
    # Free-threaded CPython would load the file and crash, because its objects have another layout.
    has_stable_abi = sys.implementation.name == "cpython" and "t" not in sys.abiflags
    if not has_stable_abi or "/" not in lib._name:
        return None
    library = lib._name if os.path.isabs(lib._name) else os.path.join(os.getcwd(), lib._name)
    file = os.path.join(os.path.dirname(library), FILE_NAME)
    try:
        # Other users may be able to add files to the library's folder.
        return file if os.lstat(file).st_uid == os.lstat(library).st_uid else None
    except OSError:
        return None


def _load(file: str) -> ModuleType | None:
    loader = ExtensionFileLoader("dqlitepy_python", file)
    try:
        loaded = loader.create_module(ModuleSpec(loader.name, loader, origin=loader.path))
        loader.exec_module(loaded)
    except ImportError:  # for example in a subinterpreter with its own GIL
        return None
    return loaded if loaded.attach(lib._handle, _INTERFACE) else None


path = _find()
module = _load(path) if path else None
