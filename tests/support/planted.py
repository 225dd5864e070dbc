"""Builds the library that leaves out the safety rule which DQLITEPY_TEST_WITHOUT_RULE names."""

import os
import subprocess
from pathlib import Path

from .paths import ROOT, exclusively

# Fixtures may change HOME, where cargo has its files.
_ENVIRONMENT = dict(os.environ)


def planted_library() -> Path:
    """The first call takes several processor minutes."""
    target = ROOT / "build/planted"
    arguments = ["build", "--release", "--locked", "--lib", "--features", "dqlitepy-core/planted", "--target-dir", str(target)]
    with exclusively("planted"):
        subprocess.run([ROOT / "scripts/cargo", *arguments], cwd=ROOT, env=_ENVIRONMENT, check=True)
    return target / "release/libdqlitepy.so"
