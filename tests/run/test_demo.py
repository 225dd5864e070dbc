"""The takeover of `make demo-run`."""

import sys

import pytest
from support import PROGRAM, ROOT

from .hosts import execute


@pytest.mark.long
def test_the_demo_shows_a_takeover_and_a_switch(namespaces, tmp_path):
    # Its ports are fixed.
    alone = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
    said = execute(*alone, sys.executable, ROOT / "examples/demo/takeover.py", PROGRAM, tmp_path, "127.0.0.1").stdout
    assert said.count("rows and their files") == 2, said
