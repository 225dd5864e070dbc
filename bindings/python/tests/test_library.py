"""Where the package looks for libdqlitepy.so."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support import ROOT

LIBRARY = os.environ["DQLITEPY_LIBRARY"]
LOADED = "import libdqlitepy; print(libdqlitepy._lib._name)"


@pytest.fixture
def package(tmp_path):
    """A copy of the package, in which a library can be put."""
    package = tmp_path / "libdqlitepy"
    shutil.copytree(ROOT / "bindings/python/libdqlitepy", package, ignore=shutil.ignore_patterns("*.so*", "__pycache__"))
    return package


def loaded(package, **environment):
    done = subprocess.run(
        [sys.executable, "-c", LOADED], cwd=package.parent, env=environment, capture_output=True, text=True, check=False
    )
    return done.stdout.strip() or done.stderr.strip().splitlines()


def test_the_order(package, tmp_path):
    system = tmp_path / "system"
    system.mkdir()
    other = tmp_path / "other.so"
    for path in (package / "libdqlitepy.so.0", package / "libdqlitepy.so", other, system / "libdqlitepy.so"):
        os.symlink(LIBRARY, path)
    environment = {"DQLITEPY_LIBRARY": str(other), "LD_LIBRARY_PATH": str(system)}
    assert loaded(package, **environment) == str(package / "libdqlitepy.so.0")
    (package / "libdqlitepy.so.0").unlink()
    assert loaded(package, **environment) == str(package / "libdqlitepy.so")
    (package / "libdqlitepy.so").unlink()
    assert loaded(package, **environment) == str(other)
    del environment["DQLITEPY_LIBRARY"]
    assert loaded(package, **environment) == "libdqlitepy.so"


def test_a_library_that_cannot_be_loaded_is_named(package):
    message = loaded(package, DQLITEPY_LIBRARY="/nowhere/libdqlitepy.so")[-1]
    message = message.replace("Error loading shared library ", "")  # musl's words
    assert message.startswith("ImportError: DQLITEPY_LIBRARY names a file that cannot be loaded: /nowhere/libdqlitepy.so")
    (package / "libdqlitepy.so").write_text("no library")
    assert "Install the wheel for this system" in loaded(package)[-1]


def test_a_library_that_lacks_a_function_is_refused(package):
    lacking = package / "libdqlitepy.so"
    lacking.write_bytes(Path(LIBRARY).read_bytes().replace(b"dqlitepy_session_run_whole\0", b"dqlitepy_session_run_other\0"))
    message = loaded(package)[-1]
    assert message.startswith(f"ImportError: {lacking} is older than this package: ")
    assert "dqlitepy_session_run_whole" in message
    assert message.endswith("Install both from one release.")


@pytest.mark.skipif(os.path.exists("/usr/local/lib/libdqlitepy.so"), reason="the library is installed on this system")
def test_a_missing_library_says_what_to_do(package):
    lines = loaded(package)
    message = next(line for line in lines if line.startswith("ImportError"))
    assert "Install the wheel libdqlitepy" in message
    assert "DQLITEPY_LIBRARY" in message
