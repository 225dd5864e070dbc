"""A program that PyInstaller has frozen brings the library with it."""

import os
import platform
import re
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from support import LIBRARY, ROOT, free_address
from support.corrections import copy_dqlitepy
from support.tools import RECIPES

PYINSTALLER = RECIPES / "pyinstaller"
pytestmark = [pytest.mark.long, pytest.mark.needs(PYINSTALLER, "objdump")]

DIALECT = """
import sys, libdqlitepy, sqlalchemy
engine = sqlalchemy.create_engine(f"libdqlitepy://{sys.argv[1]}/a.db")
with libdqlitepy.Node(sys.argv[1], "data"), engine.connect() as connection:
    print(connection.exec_driver_sql("SELECT 6 * 7").scalar())
"""
DQLITEPY = """
import sys, dqlitepy.sqlalchemy, sqlalchemy
with dqlitepy.Node(sys.argv[1], "data") as node:
    dqlitepy.sqlalchemy.register_dqlite_node(node)
    with sqlalchemy.create_engine("dqlite://", isolation_level="AUTOCOMMIT").connect() as connection:
        print(connection.exec_driver_sql("SELECT 37-?", (-5,)).scalar())  # needs the corrections
"""


@pytest.fixture
def site(tmp_path):
    """An installation of the package, without the library. PyInstaller keeps the folders of libraries only in site-packages."""
    site = Path(sysconfig.get_path("purelib", "posix_user", {"userbase": tmp_path / ".local"}))
    shutil.copytree(ROOT / "tests/support/installed", site)
    shutil.copytree(ROOT / "bindings/python/libdqlitepy", site / "libdqlitepy", ignore=shutil.ignore_patterns("*.so*"))
    declared = re.search(r'entry-points.(pyinstaller\w+)]\n(.*) = "(.*)"', (ROOT / "pyproject.toml").read_text())
    with next(site.glob("*/entry_points.txt")).open("a") as entry_points:
        entry_points.write(declared.expand(r"[\1]\n\2 = \3\n"))
    return site


def frozen_output(folder, site, code, **variables):
    (folder / "app.py").write_text(code)
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "PYTHONPATH": f"{site}:{PYINSTALLER}", **variables}
    # Optional imports of cffi and SQLAlchemy, whose analysis takes long.
    unused = [f"--exclude-module={name}" for name in ("setuptools", "distutils", "mypy", "pytest")]
    subprocess.run([sys.executable, "-m", "PyInstaller", *unused, "app.py"], cwd=folder, env=environment, check=True)
    shutil.rmtree(site)
    shutil.rmtree(folder / "build")
    assert len({path.resolve() for path in folder.rglob("libdqlitepy.so.0")}) == 1
    return subprocess.check_output([folder / "dist/app/app", free_address()], cwd=folder, env={}, text=True)


def test_the_dialect_with_a_library_of_the_system(site, tmp_path):
    (site / "lib").mkdir()
    (site / "lib/libdqlitepy.so").symlink_to(LIBRARY)
    assert frozen_output(tmp_path, site, DIALECT, LD_LIBRARY_PATH=str(site / "lib")) == "42\n"


def test_dqlitepy_with_the_files_of_the_wheel(site, tmp_path):
    library = shutil.copy(LIBRARY, site / "libdqlitepy/libdqlitepy.so.0")
    copy_dqlitepy(site / "dqlitepy")
    shutil.copytree(ROOT / "bindings/python/libdqlitepy_corrections", site / "libdqlitepy_corrections")
    stub = site / "dqlitepy/_lib" / {"x86_64": "linux-amd64", "aarch64": "linux-arm64"}[platform.machine()] / "libdqlitepy.so"
    stub.parent.mkdir(parents=True)
    options = "-Wl,--no-as-needed,--enable-new-dtags,-rpath,$ORIGIN/../../../libdqlitepy"
    subprocess.run(["cc", "-shared", options, library, "-o", stub], check=True)
    assert frozen_output(tmp_path, site, DQLITEPY) == "42\n"
