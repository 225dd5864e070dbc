"""scripts/fuzz gives a slow target its least number of inputs, or fails. A script stands for the target."""

import os
import shutil
import subprocess

import pytest
from support import ROOT

# A fake fuzz target. It reports 400 inputs for a limit of time, and at most $MOST for a number of runs.
TARGET = """
inputs=400
for word; do case $word in -runs=*) inputs=$((${word#*=} < MOST ? ${word#*=} : MOST)) ;; esac; done
echo "stat::number_of_executed_units: $inputs"
[ "$inputs" != 13 ]
"""


@pytest.mark.parametrize(
    ("most", "code", "text"),
    [(9000, 0, "rows: 5400 inputs"), (2000, 1, "at least 5000 inputs"), (13, 1, "rows: FOUND")],
    ids=["enough", "too_few", "finding"],
)
def test_a_target_needs_its_least_number_of_inputs(tmp_path, most, code, text):
    programs = {"scripts/cargo": "echo scripts", "scripts/rustc": "echo host: any", "build/fuzz/pure/any/release/rows": TARGET}
    for name, script in programs.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    command = [shutil.copy(ROOT / "scripts/fuzz", tmp_path / "scripts"), "3600", "rows"]
    variables = {"PATH": os.environ["PATH"], "LEAST_RUNS": "5000", "MOST": str(most)}
    done = subprocess.run(command, env=variables, capture_output=True, text=True)
    assert done.returncode == code and text in done.stdout, done
