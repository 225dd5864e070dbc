"""Runs SQLAlchemy's suite for dialects, and Alembic's tests of its batch mode.

Each needs a pytest of its own, because SQLAlchemy's plugin takes over the collection.
"""

import shutil
import subprocess
import sys
import tempfile
from importlib.metadata import version
from pathlib import Path

import pytest
from support.paths import ROOT, exclusively

SUITE = Path(__file__).with_name("dialect")


@pytest.mark.long
@pytest.mark.parametrize("driver", ["default", "asyncio"])
def test_the_suite_passes(driver, tmp_path):
    command = [sys.executable, "-m", "pytest", "-q", "-c", SUITE / "setup.cfg", "--db", driver, SUITE]
    done = subprocess.run(["env", f"TMPDIR={tmp_path}", *command], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]


@pytest.fixture
def alembic_tests():
    """The tests of the installed version, which pip fetches once."""
    name = f"alembic-{version('alembic')}"
    folder = ROOT / f"build/{name}-tests"
    with exclusively(name), tempfile.TemporaryDirectory(dir=folder.parent) as download:
        if not folder.exists():
            pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-input", "--no-deps", "--no-binary=alembic"]
            subprocess.run([*pip, "--dest", download, name.replace("-", "==")], check=True, timeout=600)
            subprocess.run(["tar", "-xf", f"{name}.tar.gz", f"{name}/tests"], cwd=download, check=True)
            Path(download, name, "tests").rename(folder)
    return folder


@pytest.mark.long
def test_alembics_tests_of_its_batch_mode_pass(alembic_tests, tmp_path):
    for file in (alembic_tests / "test_batch.py", alembic_tests / "requirements.py", SUITE / "conftest.py"):
        shutil.copy(file, tmp_path)
    (tmp_path / "setup.cfg").write_text((SUITE / "setup.cfg").read_text().replace(":Requirements", ":DefaultRequirements"))
    command = [sys.executable, "-m", "pytest", "-q", "-rpf", "--tb=short"]
    done = subprocess.run(["env", f"TMPDIR={tmp_path}", *command], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr[-2000:]
    assert "test_fk_points_to_me_recreate" in done.stdout  # those that need a database were not skipped
