"""What is packaged or linked into a program has all fixes: those of the engine, and the table of locks that survives a fork."""

import json
import os
import subprocess
import sys

import pytest
from support import ROOT

tomllib = pytest.importorskip("tomllib" if sys.version_info >= (3, 11) else "tomli")

# vendor/parking-table has the part of parking_lot_core that this version uses. Review it again for another one.
REVIEWED_PARKING_LOT = "0.12.5"


def refuses_to_leave_out_a_fix(*command):
    environment = {**os.environ, "DQLITEPY_WITHOUT": "doubt"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode != 0 and "unset DQLITEPY_WITHOUT" in done.stderr, done.stderr


def test_packaging_refuses_to_leave_out_a_fix():
    # Every packaged library and program is built by this script. If it did not refuse, cargo would only print its help.
    refuses_to_leave_out_a_fix("packaging/cargo", "libdqlitepy.so", "", "--help")


@pytest.mark.long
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


def test_published_packages_optimize_every_crate():
    def levels(optimize):
        packages = ["--package=libdqlitepy", "--package=dqlitepy-shell", "--package=dqlitepy-preload"]
        target = f"--target={os.uname().machine}-unknown-linux-gnu"  # tells the product from the tools of its build
        command = ["scripts/cargo", "build", "--release", "--offline", *packages, target, "--unit-graph", "-Zunstable-options"]
        plan = subprocess.check_output(
            command, cwd=ROOT, env=os.environ | {"RUSTC_BOOTSTRAP": "1", "DQLITEPY_OPTIMIZE": optimize}
        )
        return {unit["profile"]["opt_level"] for unit in json.loads(plan)["units"] if unit["platform"]}

    assert "0" in levels("hot") and levels("all") <= {"2", "3"}
