"""Runs SQLAlchemy's own suite for dialects. It needs a pytest of its own, because its plugin takes over the collection."""

import subprocess
import sys
from pathlib import Path

import pytest

SUITE = Path(__file__).with_name("dialect")


@pytest.mark.long
@pytest.mark.parametrize("driver", ["default", "asyncio"])
def test_the_suite_passes(driver, tmp_path):
    command = [sys.executable, "-m", "pytest", "-q", "-c", SUITE / "setup.cfg", "--db", driver, SUITE]
    done = subprocess.run(["env", f"TMPDIR={tmp_path}", *command], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
