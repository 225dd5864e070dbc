"""Each mistake of an operator is refused or reported, and the advised command leads to a healthy service with all data.

The rows are in the files mistakes_*.py.
"""

import importlib
import shutil
from pathlib import Path

import pytest
from support import LIBRARY, PROGRAM

from .hosts import need
from .operators import TABLE, Site
from .real_hosts import BASE

pytestmark = [pytest.mark.long, pytest.mark.downloads]

for rows in sorted(Path(__file__).parent.glob("mistakes_*.py")):
    pytest.register_assert_rewrite(f"{__package__}.{rows.stem}")
    importlib.import_module(f".{rows.stem}", __package__)


@pytest.fixture(scope="module")
def product(tmp_path_factory, namespaces):
    need(BASE.with_name("complete"), "systemd-nspawn", "fuse")
    folder = tmp_path_factory.mktemp("product")
    folder.chmod(0o755)
    shutil.copy(PROGRAM, folder / "dqlitepy")
    shutil.copy(LIBRARY, folder / "libdqlitepy.so")
    shutil.copytree(Path(PROGRAM).with_name("dqlitepy-run"), folder / "dqlitepy-run")
    return folder


@pytest.fixture
def site(tmp_path, product):
    made = Site(tmp_path, product)
    yield made
    made.close()


@pytest.mark.parametrize("name", TABLE)
def test_mistake(site, name):
    site.add(1, 2, 3)
    TABLE[name](site)
    site.check_every_host()
