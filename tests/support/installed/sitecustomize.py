"""Gives each process that loads a released library the Python package of that release (scripts/build-released)."""

import os
import sys

_package = os.path.join(os.path.dirname(os.environ.get("DQLITEPY_LIBRARY", "/")), "python")
if os.path.isdir(os.path.join(_package, "libdqlitepy")):
    sys.path.insert(0, _package)
