"""Runs tests from Django's source package on the backend. DQLITEPY_DJANGO_SUITE=broad runs many more of them."""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import django
import pytest
from support import ROOT

from .django_sites import database, environment

# No test of these apps is excluded; Django skips what it skips for its own SQLite backend.
# The app `backends` is left out: it opens :memory: and local files with the configured ENGINE, which this backend refuses.
APPS = """
    aggregation basic bulk_create constraints custom_pk delete expressions get_or_create indexes introspection lookup
    many_to_many queries raw_query schema select_for_update transaction_hooks transactions update
""".split()
BROAD = """
    aggregation_regress annotations db_functions delete_regress expressions_case expressions_window fixtures
    fixtures_regress inspectdb many_to_one migrations model_fields model_inheritance multiple_database one_to_one ordering
    prefetch_related queryset_pickle select_related serializers sessions_tests timezones
""".split()

SETTINGS = """
from settings import DATABASES, DEFAULT_AUTO_FIELD, SECRET_KEY
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
USE_TZ = False
"""


@pytest.fixture(scope="module")
def suite():
    """The tests of the installed version, which pip fetches once."""
    folder = ROOT / f"build/django-{django.__version__}-tests"
    if not folder.exists():
        with tempfile.TemporaryDirectory(dir=folder.parent) as download:
            pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-input", "--no-deps", "--no-binary=django"]
            subprocess.run([*pip, "--dest", download, f"django=={django.__version__}"], check=True, timeout=600)
            (archive,) = Path(download).iterdir()
            tests = f"django-{django.__version__}/tests"
            subprocess.run(["tar", "-xf", archive, "-C", download, tests], check=True)
            Path(download, tests).rename(folder)
    return folder


@pytest.mark.long
def test_djangos_suite_passes(suite, tmp_path):
    (tmp_path / "suite_settings.py").write_text(SETTINGS)
    # Only the test databases exist, so a test that reached these would fail.
    env = environment(database(tmp_path / "default.db"), other=database(tmp_path / "other.db"))
    env["PYTHONPATH"] += f"{os.pathsep}{tmp_path}"
    apps = APPS + BROAD * (os.environ.get("DQLITEPY_DJANGO_SUITE") == "broad")
    command = [sys.executable, suite / "runtests.py", "--settings=suite_settings", "--parallel=1", "--noinput", *apps]
    done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True, timeout=3000)
    print(done.stderr[-200:])
    assert done.returncode == 0, done.stderr[-30_000:]
    assert int(re.search(r"Ran (\d+) tests", done.stderr)[1]) > 1500
