"""The tests of the Django backend pass with Django 4.2, the oldest version that it supports."""

import os
import subprocess
import sys

import pytest
from support import ROOT

DJANGO = ROOT / "build/recipes/django-4.2"


@pytest.mark.needs(DJANGO)
@pytest.mark.parametrize("tests", ["write_lock or options", pytest.param("not write_lock", marks=pytest.mark.long)])
def test_the_backend_works(tmp_path, tests):
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    env["PYTHONPATH"] = os.pathsep.join(filter(None, [str(DJANGO), env.get("PYTHONPATH")]))
    assert subprocess.check_output([sys.executable, "-m", "django", "--version"], env=env).startswith(b"4.2.")
    command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path}/t", "tests/extension/test_django.py", "-k", tests]
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr
