"""Runs the shell tests of scripts/setup, vendor/fetch and vendor/upgrade.

This folder has no __init__.py, because a package named `build` would hide the one from PyPI.
"""

import subprocess
from pathlib import Path

import pytest


@pytest.mark.parametrize("name", [pytest.param("setup", marks=pytest.mark.long), "fetch", "upgrade"])
def test_the_script(name):
    subprocess.check_call([Path(__file__).with_name(f"test-{name}")], stdin=subprocess.DEVNULL)
