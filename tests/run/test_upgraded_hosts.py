"""Hosts that a release has set up with `init` and `join` are upgraded under load, with the commands of the manual."""

import re
import shutil
from pathlib import Path

import pytest
from support import LIBRARY, PROGRAM, ROOT
from support.releases import EARLIER_PROGRAM, needs_earlier

from .hosts import need, plain_rows
from .operators import FOLDER, VARIABLES, Site
from .real_hosts import BASE, eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.downloads,
    needs_earlier,
]

# The server answers the health check and the uploads of `Site`. The other program is the load.
SERVICE = """
cd "$1"; mkdir -p web
python3 -Sc 'import sqlite3; sqlite3.connect("app.db").execute("CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS a")'
python3 /srv/app.py web &
exec python3 -S /shared/uploading_program.py . "$LOAD_SWITCH"
"""
ERROR = r".*(?:Traceback|\wError\b|starts again|lost the lease|was killed|Failed with result).*"


def installation(version):
    return f"cp -r --remove-destination /shared/{version}/. /usr/local"


def stage(prefix, program, library):
    """Arranges a build as `make install` does."""
    shutil.copytree(program.with_name("dqlitepy-run"), prefix / "lib/dqlitepy-run")
    shutil.copy(library, prefix / "lib/libdqlitepy.so.0")
    (prefix / "bin").mkdir()
    shutil.copy(program, prefix / "bin/dqlitepy")


class LoadedSite(Site):
    # The hosts share the backup's folder, so its owner needs the same id on all of them.
    install = f"""{installation("earlier")}; useradd --system --uid 900 dqlitepy
        umask 077; echo LOAD_SWITCH=/shared/load > {VARIABLES}"""

    def acknowledged(self):
        """Returns the commits of all hosts, and fails if the program or its unit has had an error."""
        logs = "".join(host.sh("journalctl --sync; journalctl -u dqlitepy -o cat") for host in self.hosts)
        assert re.findall(ERROR, logs) == []
        return set(re.findall(r"committed (\w{32})\n", logs))

    def wait_for_commits(self):
        goal = len(self.acknowledged()) + 20
        eventually(lambda: len(self.acknowledged()) >= goal, "commits")


@pytest.fixture
def site(tmp_path, namespaces):
    need(BASE.with_name("complete"), "systemd-nspawn", "fuse")
    files = tmp_path / "files"
    stage(files / "earlier", Path(EARLIER_PROGRAM), Path(EARLIER_PROGRAM).with_name("libdqlitepy.so"))
    stage(files / "present", PROGRAM, LIBRARY)
    shutil.copy(Path(__file__).with_name("uploading_program.py"), files)
    (files / "service").write_text(SERVICE)
    made = LoadedSite(tmp_path, files)
    yield made
    made.close()


def with_line(commands, start, line):
    changed, count = re.subn(f"^{start}.*", line, commands, flags=re.M)
    assert count == 1, commands
    return changed


def check_rows(rows, acknowledged):
    counter, *names = rows
    assert acknowledged <= set(names) and int(counter) == len(names) == len(set(names))
    return names


@pytest.mark.parametrize(("option", "probe"), [("", "status"), ("--no-mount", "readyz")], ids=["mounted", "preloaded"])
def test_no_write_is_lost_and_the_program_gets_no_error(site, option, probe):
    prepare, upgrade, *_ = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/operating/upgrades.md").read_text(), re.S)
    upgrade = with_line(upgrade, "apt install", installation("present"))
    if probe == "readyz":
        upgrade = with_line(upgrade, "until", "until curl -sf 127.0.0.1:9090/readyz; do sleep 0.1; done")

    first, *_ = site.add(1, 2, 3)
    last = site.set_up(f"{option} --backup /shared/store", f"sh -eu /shared/service {FOLDER}")
    assert (f"dqlitepy {FOLDER} fuse" in last.sh("cat /proc/mounts")) == (not option)
    (site.shared / "load").touch()
    site.wait_for_commits()
    before = site.acknowledged()
    assert f"running on {last.ip}:" in first.sh(prepare)

    # Only the manual's own wait separates two hosts, so the test fails if that wait ends too early.
    for host in sorted(site.hosts, key=lambda host: host is last):
        host.sh(upgrade)
    site.wait_for_commits()
    for host in site.hosts:
        host.sh(f"cmp /proc/{host.unit('MainPID')}/exe /shared/present/bin/dqlitepy")
        assert (host.unit("CanReload"), host.unit("NRestarts")) == ("no", "0")

    for host in site.hosts:
        host.sh(f"dqlitepy activate {host.ip}:9001")
        assert site.upload() is host
        site.wait_for_commits()
        acknowledged = site.acknowledged()
        names = check_rows(host.sh("dqlitepy app.db 'SELECT a FROM t ORDER BY rowid'").split(), acknowledged)
        contents = host.sh(f"runuser -u dqlitepy -- env -C {FOLDER} cat {' '.join(names)}")
        assert contents == "".join(name * 200 for name in names)
        assert host.sh("dqlitepy app.db 'PRAGMA integrity_check'") == "ok\n"
    site.settle()

    def restored(store):
        first.sh(f"rm -f restored.db; dqlitepy restore {store} --database app.db --output restored.db")
        return plain_rows(first.own / "root/restored.db")

    check_rows(restored("/var/backups/dqlitepy"), before)
    eventually(lambda: acknowledged <= set(restored("/shared/store")), "the continuous backup has all commits")
    print(f"{len(before)} commits before the upgrade, and {len(site.acknowledged())} in all")
