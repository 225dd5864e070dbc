"""Loads the library of `dqlitepy run` into the copies of SQLite that APSW and some builds of Python contain.

`run` puts this folder first in PYTHONPATH. The module then leaves sys.path, and runs the sitecustomize that it has hidden.
"""

import io
import os
import sys

# Importing typing would slow down the start of every Python. This file also runs in versions as old as 3.6.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any
else:
    Any = object

FOLDER = os.path.dirname(os.path.abspath(__file__))
LIBRARY = os.path.join(FOLDER, "libdqlitepy_preload.so")
SNAPSHOT = "/.dqlitepy-run-snapshot-"


def adapt_dbapi(module: Any) -> None:
    # Without the method, the module uses a shared SQLite, or cannot be covered.
    if hasattr(module.Connection, "load_extension"):
        loader = module.connect(":memory:")
        loader.enable_load_extension(True)
        loader.load_extension(LIBRARY)
        loader.close()


def adapt_apsw(apsw: Any) -> None:
    original = apsw.Connection

    class Connection(original):  # type: ignore[misc,valid-type]
        """Loads the extension at the first connection, and again after apsw.shutdown."""

        __slots__ = ()

        def __init__(self, *arguments: Any, **options: Any) -> None:
            apsw.initialize()
            if apsw.vfsnames()[0] == "unix" or "dqlitepy" not in apsw.vfsnames():
                # The program's hooks may forbid extensions, or expect its own databases.
                hooks, apsw.connection_hooks = apsw.connection_hooks, []
                try:
                    loader = original(":memory:")
                finally:
                    apsw.connection_hooks = hooks
                loader.enableloadextension(True)
                loader.loadextension(LIBRARY)
                loader.close()
            super().__init__(*arguments, **options)

    Connection.__module__, Connection.__qualname__, Connection.__doc__ = "apsw", "Connection", original.__doc__
    apsw.Connection = Connection


def adapt_tarfile(tarfile: Any) -> None:
    """tarfile takes a file's size before it opens the file, and would cut off a database that has grown in between."""
    original = tarfile.TarFile.addfile

    def addfile(self: Any, tarinfo: Any, fileobj: Any = None) -> Any:
        if isinstance(fileobj, io.BufferedReader) and isinstance(fileobj.raw, io.FileIO):
            link = f"/proc/self/fd/{fileobj.fileno()}"
            if os.path.islink(link) and SNAPSHOT in os.readlink(link) and fileobj.tell() == 0:
                tarinfo.size = os.fstat(fileobj.fileno()).st_size
        return original(self, tarinfo, fileobj)

    tarfile.TarFile.addfile = addfile


ADAPTERS: Any = {"tarfile": adapt_tarfile, "apsw": adapt_apsw, "_sqlite3": adapt_dbapi}


class AdaptingLoader:
    """Runs another loader, and then the adapter of the module."""

    def __init__(self, loader: Any) -> None:
        self.loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self.loader, name)

    def exec_module(self, module: Any) -> None:
        name = module.__spec__.name
        module.__loader__ = module.__spec__.loader = self.loader
        self.loader.exec_module(module)
        try:
            ADAPTERS[name](module)
        except Exception as error:
            print(f"dqlitepy: the SQLite of {name} cannot be replicated without --mount: {error}", file=sys.stderr)


class Finder:
    @classmethod
    def find_spec(cls, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in ADAPTERS:
            return None
        for finder in sys.meta_path[sys.meta_path.index(cls) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and AdaptingLoader(spec.loader)  # type: ignore[assignment]
                return spec
        return None


def run_hidden_module() -> None:
    sys.path[:] = [folder for folder in sys.path if os.path.abspath(folder) != FOLDER]
    own = sys.modules.pop("sitecustomize")
    try:
        __import__("sitecustomize")
    except ImportError as error:
        if error.name != "sitecustomize":
            raise
    finally:
        sys.modules.setdefault("sitecustomize", own)


sys.meta_path.insert(0, Finder)
run_hidden_module()
