"""Times the requests of a new Wagtail site on a plain file, under `run` and on PostgreSQL. Needs root and a quiet machine.

The last two have three hosts with delayed links. Requests pass through all of Django, but no web server. SQLite gets Django's
defaults, and so a connection for each request; PostgreSQL keeps its connection. Passwords get a cheap hash, because the usual
one takes longer than the rest of a login. The sites take turns, and the figures are medians.
"""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "tests"))
import postgres  # noqa: E402
from run.distant import leader_first, three_hosts  # noqa: E402
from run.hosts import PROGRAMS  # noqa: E402
from support import PROGRAM  # noqa: E402
from support.slow_links import why_no_slow_links  # noqa: E402

PYTHON = PROGRAMS / "wagtail/bin/python"
SETTINGS = """
import json, os
from mysite.settings.dev import *
DEBUG = False
DATABASES = {"default": json.loads(os.environ["DATABASE"])}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
if "postgresql" in DATABASES["default"]["ENGINE"] and "django.contrib.postgres" not in INSTALLED_APPS:
    INSTALLED_APPS.append("django.contrib.postgres")
"""


class Site:
    """The site with one database, on the host that the words `prefix` enter."""

    def __init__(self, work: Path, prefix: list[Any], engine: str, **database: object) -> None:
        self.command = [*prefix, PYTHON]
        self.environment = os.environ | {
            "PYTHONPATH": str(work / "mysite"),
            "DJANGO_SETTINGS_MODULE": "bench_settings",
            "DATABASE": json.dumps({"ENGINE": f"django.db.backends.{engine}", **database}, default=str),
        }

    def migrate(self) -> None:
        subprocess.run([*self.command, "-m", "django", "migrate", "--verbosity=0"], env=self.environment, check=True)

    def start(self, stack: ExitStack) -> None:
        command, pipe = [*self.command, HERE / "wagtail_requests.py"], subprocess.PIPE
        self.process = stack.enter_context(subprocess.Popen(command, env=self.environment, stdin=pipe, stdout=pipe, text=True))
        self.visit()  # fills the caches

    def visit(self) -> Any:
        assert self.process.stdout
        print(file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())


def create_sites(work: Path, hosts: list[Any], primary: str) -> dict[str, Site]:
    subprocess.run([PYTHON, "-m", "wagtail.bin.wagtail", "start", "mysite"], cwd=work, check=True, stdout=subprocess.DEVNULL)
    (work / "mysite/bench_settings.py").write_text(SETTINGS)
    places = {"leader's host": hosts[0], "follower's host": hosts[1]}
    sites = {"plain file": Site(work, [], "sqlite3", NAME=work / "plain.db")}
    for place, host in places.items():
        attach = host.command(PROGRAM, "run", "--attach", host.dir, "--")
        sites[f"`run`, {place}"] = Site(work, attach, "sqlite3", NAME=host.folder / "site.db")
    for place, host in places.items():
        database = {"NAME": "postgres", "USER": "postgres", "HOST": primary, "CONN_MAX_AGE": None}
        sites[f"PostgreSQL, {place}"] = Site(work, host.command(), "postgresql", **database)
    sites["plain file"].migrate()
    hosts[0].attach("cp", work / "plain.db", "site.db")
    sites["PostgreSQL, leader's host"].migrate()
    return sites


def print_table(sites: dict[str, Site], rtt: float, rounds: int) -> None:
    visits = [[site.visit() for site in sites.values()] for _ in range(rounds)]
    print(f"| ms, with a round trip of {rtt:g} ms | statements |", " | ".join(sites), "|\n|" + " --- |" * (2 + len(sites)))
    for request, (_, statements) in visits[-1][0].items():
        medians = [statistics.median(visit[request][0] for visit in column) for column in zip(*visits, strict=True)]
        print(f"| {request} | {statements} |", " | ".join(f"{1e3 * it:,.{int(it < 0.01)}f}" for it in medians), "|")
    print(flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rtt", type=float, nargs="+", default=[2, 20], help="round trips in ms, a table each (default: 2 20)")
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    if reason := why_no_slow_links():
        sys.exit(reason)
    if not postgres.PROGRAMS:
        sys.exit("PostgreSQL is missing. What to do: apt-get install postgresql")
    if not shutil.which(PYTHON) or subprocess.run([PYTHON, "-c", "import psycopg2"]).returncode:
        sys.exit("Wagtail or psycopg2 is missing. What to do: rm -rf build/programs/wagtail; scripts/fetch-run-programs wagtail")
    with tempfile.TemporaryDirectory() as work, three_hosts(work, "--preferred-leader") as cluster, ExitStack() as stack:
        hosts = leader_first(cluster)
        stack.enter_context(postgres.replicated(cluster.net, [host.number for host in hosts]))
        sites = create_sites(Path(work), hosts, cluster.net.host(hosts[0].number))
        for site in sites.values():
            site.start(stack)
        for rtt in options.rtt:
            cluster.net.shape(rtt=rtt)
            print_table(sites, rtt, options.rounds)
        if cluster.leader() is not hosts[0]:
            sys.exit("the leader has changed, so the figures are void")


if __name__ == "__main__":
    main()
