"""Finds the build under test. DQLITEPY_LIBRARY and DQLITEPY_PROGRAM name another one."""

import fcntl
import os
import runpy
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LIBRARY = Path(os.environ.get("DQLITEPY_LIBRARY", ROOT / "target/release/libdqlitepy.so")).resolve()
PROGRAM = Path(os.environ.get("DQLITEPY_PROGRAM", ROOT / "target/release/dqlitepy")).resolve()

# "installed" has the wheel's entry point, by which SQLAlchemy finds the dialect.
_FOLDERS = [str(ROOT / folder) for folder in ("tests", "bindings/python", "tests/support/installed")]
_inherited = [folder for folder in os.environ.get("PYTHONPATH", "").split(os.pathsep) if folder and folder not in _FOLDERS]
sys.path += [folder for folder in _FOLDERS if folder not in sys.path]
os.environ.update(DQLITEPY_LIBRARY=str(LIBRARY), PYTHONPATH=os.pathsep.join(_FOLDERS + _inherited))
runpy.run_path(str(ROOT / "tests/support/installed/sitecustomize.py"))  # as in child processes


@contextmanager
def exclusively(name: str) -> Iterator[None]:
    """Holds the lock build/NAME.lock, for something that all test processes share and one of them builds or downloads."""
    (ROOT / "build").mkdir(exist_ok=True)
    with open(ROOT / f"build/{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
