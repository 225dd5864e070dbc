"""What is packaged or linked into a program has all fixes: those of the engine, and the table of locks that survives a fork."""

import os
import subprocess
import tomllib

import pytest
from support import ROOT

# vendor/parking-table has the part of parking_lot_core that this version uses. Review it again for another one.
REVIEWED_PARKING_LOT = "0.12.5"


def refuses_to_leave_out_a_fix(*command):
    environment = {**os.environ, "DQLITEPY_WITHOUT": "doubt"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode != 0 and "unset DQLITEPY_WITHOUT" in done.stderr, done.stderr


def test_packaging_refuses_to_leave_out_a_fix():
    # Every packaged library and program is built by this script. If it did not refuse, cargo would only print its help.
    refuses_to_leave_out_a_fix("packaging/cargo", "libdqlitepy.so", "", "--help")


def test_the_rust_crate_refuses_to_leave_out_a_fix(tmp_path):
    refuses_to_leave_out_a_fix(
        "scripts/cargo", "check", "--locked", "--offline", "--package", "dqlitepy", "--target-dir", tmp_path
    )


@pytest.mark.parametrize("workspace", [".", "fuzz"])
def test_cargo_uses_our_parking_lot_core(workspace):
    """cargo only warns if a [patch] does not fit, and takes the original. All builds use the lock file as it is."""
    packages = tomllib.loads((ROOT / workspace / "Cargo.lock").read_text())["package"]
    assert [it["version"] for it in packages if it["name"] == "parking_lot"] == [REVIEWED_PARKING_LOT]
    assert [it.get("source") for it in packages if it["name"] == "parking_lot_core"] == [None]
    patch = tomllib.loads((ROOT / workspace / "Cargo.toml").read_text())["patch"]["crates-io"]["parking_lot_core"]
    assert (ROOT / workspace / patch["path"]).resolve() == ROOT / "vendor/parking-table"
