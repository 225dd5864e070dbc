"""Values as environment files and command lines without a shell deliver them."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from stores import fails, sql
from support import PROGRAM, ROOT, free_address
from support.harness import Cluster
from support.program import Server, run

pytestmark = pytest.mark.usefixtures("isolated")

MISTAKES = ["$HOME/data", "${HOME}", "a/$(POD)", "a-$POD", "%S/a", "nas:/a", "me@nas:a", "C:\\a", '"a', "a;", "“a”", "a #2/b"]


def test_every_variable_may_have_quotes_a_comment_and_a_unit(tmp_path):
    for number, form in enumerate(['"{}"', "'{}' # note", "{} # nightly", " {} \r"]):
        values = {
            "DIR": f"~/{number}/data",
            "BACKUP": f"{number}/store",
            "ADDRESS": free_address(),
            "MEMORY_LIMIT_MB": "2G",
            "SLOW_STATEMENT_MS": "5s",
            "SCRUB_SECONDS": "2h",
            "READ_MODE": "bounded:1s",
            "BACKUP_KEEP": "7d",
            "STORAGE": "file",
            "VOTERS": "3",
            "RESTORE_FROM": "",
        }
        (tmp_path / str(number)).mkdir()
        with Cluster(tmp_path / f"logs{number}", 1, node=Server) as cluster:
            cluster[1].spawn_command(PROGRAM, "serve", **{f"DQLITEPY_{name}": form.format(it) for name, it in values.items()})
            cluster[1].wait_for_log(f" serves {tmp_path}/{number}/data")
        assert sorted(os.listdir(str(number))) == ["data", "store"]


@pytest.mark.parametrize("name", ["DIR", "BACKUP", "RESTORE_FROM", "TLS_SECRET", "TLS_CERT"])
def test_a_variable_with_a_mistaken_path_is_refused(monkeypatch, name):
    monkeypatch.setenv("DQLITEPY_DIR", "data")
    for value in MISTAKES:
        monkeypatch.setenv(f"DQLITEPY_{name}", value)
        assert re.search(f"DQLITEPY_{name}: .* is no (path|store)", fails("serve")), value
    assert os.listdir() == []


def test_an_argument_with_a_mistaken_path_is_refused(monkeypatch):
    for value in [*MISTAKES, "a # nightly"]:
        assert "is no path" in fails("certs", value, "host")
        assert run("run", f"--databases={value}", "--", "true").returncode == 78
    assert os.listdir() == []
    monkeypatch.setenv("DQLITEPY_DIR", "$OVERRIDDEN")
    assert "belongs to no node" in fails("serve", "127.0.0.1:9001")


def test_folders_that_earlier_releases_have_created_still_open(node):
    sql(node, "CREATE TABLE t AS SELECT 'kept'")
    node[1].stop()
    place = node[1].dir
    for value in ['"/data"', "~/data", "$HOME/data", "data # nightly", "nas:/data", "data\r"]:
        os.renames(place, place := value)
        node[1].spawn_command(PROGRAM, "serve", DQLITEPY_DIR=value)
        node[1].wait_for_log(" serves ")
        assert sql(node, "SELECT * FROM t") == "kept"
        node[1].stop()


def test_sizes_and_times_take_units():
    def marker(*options):
        Path("a.db").unlink(missing_ok=True)
        return run("marker", "a.db", "--alias", "--address", "127.0.0.1:1", "--dir", "data", *options)

    for option, good, bad in [
        ("memory-limit-mb", {"2G": 2048, "1.5 gb": 1536, "512Mi": 512, "300": 300}, ["2X", "1,5G", "1.024M", "1k", "5s"]),
        ("timeout-ms", {"5s": 5000, "1m 1ms": 60001, "1.5s": 1500, "7": 7}, ["5M", "1us", "2G", "99999d"]),
    ]:
        for value, number in good.items():
            assert marker(f"--{option}", value).returncode == 0
            assert f"{option.replace('-', '_')} = {number}\n" in Path("a.db").read_text()
        assert [value for value in bad if marker(f"--{option}={value}").returncode != 2] == []


def warnings(variables):
    return subprocess.run([PROGRAM, "--version"], env=variables, capture_output=True, text=True, check=True).stderr


def test_an_unknown_variable_is_named_with_the_nearest_one():
    for name in ["DQLITEPY_BAKCUP", "DQLITE_BACKUP", "dqlitepy_backup", "\ufeffDQLITEPY_BACKUP", "export DQLITEPY_BACKUP"]:
        assert warnings({name: "hidden"}).endswith("is DQLITEPY_BACKUP.\n"), name
    assert "is DQLITEPY_TLS_CERT." in warnings({"DQLITEPY_TLS_CERTIFICATE": "x"})


def test_the_variables_of_the_manual_and_of_kubernetes_are_known():
    pages = ["reference/environment.md", "internals/testing.md", "operating/backup.md"]
    texts = [(ROOT / "docs" / page).read_text() for page in pages]
    names = re.findall(r"\bDQLITEPY?_\w*[A-Z]\b", "".join(texts)) + ["DQLITE_SOURCE", "DQLITEPY_SERVICE_HOST", "DQLITEPY_PORT"]
    of_buckets = re.findall(r"\b(?:AWS|GOOGLE|AZURE)_\w+", texts[2] + run("help", "backup").stdout)
    assert "AWS_ROLE_ARN" in of_buckets
    names += [f"DQLITEPY_BACKUP_{name}" for name in of_buckets]
    assert warnings(dict.fromkeys(names, "tcp://x")) == ""
