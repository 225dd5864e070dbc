"""Options before a command, mistyped commands, --readonly and --csv."""

from __future__ import annotations

import json
import re
import shutil
import subprocess

import pytest
from support import PROGRAM
from support.program import run


@pytest.fixture(scope="module")
def db(alone):
    assert run("--create", alone.list, "app.db", "CREATE TABLE t(a, b); INSERT INTO t VALUES('x,y', NULL)").returncode == 0
    return alone.list, "app.db"


@pytest.mark.parametrize("options", [["--json"], ["--timeout", "20", "--json"], ["--timeout=20", "--json"]])
def test_options_may_precede_the_command(alone, options):
    assert json.loads(run(*options, "status", alone.list).stdout)["leader"] == alone.list


def test_a_mistyped_command(alone):
    for arguments in (["stauts", alone.list], ["--json", "stauts"]):
        done = run(*arguments)
        assert (done.returncode, "'status'" in done.stderr) == (2, True), done.stderr
    done = run("xyzzy", alone.list)
    assert (done.returncode, '"xyzzy" is not a command' in done.stderr) == (1, True), done.stderr


@pytest.mark.long
def test_a_data_directory_with_the_name_of_a_command(alone, db, tmp_path):
    old = {"add", "assign", "certs", "doctor", "help", "recover", "remove", "serve", "status", "transfer"}
    commands = re.findall(r"^  (\w+) ", run("--help").stdout, re.M)
    assert old <= set(commands)
    for name in [*commands, "stauts"]:
        (tmp_path / name).symlink_to(alone[1].dir)
        for options in [["--csv"]] if name in old else [["--csv"], []]:
            command = [PROGRAM, *options, name, db[1], "SELECT 7"]
            assert subprocess.run(command, cwd=tmp_path, capture_output=True, timeout=60, check=False).stdout == b"7\n", name


def test_csv(db):
    assert run("--csv", *db, "SELECT * FROM t").stdout == '"x,y",\n'
    assert run("--csv", "--json", *db).returncode == 2


@pytest.mark.parametrize(
    "commands",
    [
        ["INSERT INTO t VALUES(1, 2)"],
        ["BEGIN; DELETE FROM t; DELETE FROM t; COMMIT"],
        ["WITH x AS (SELECT 1) DELETE FROM t RETURNING *"],
        ["DROP TABLE t"],
        ["PRAGMA user_version = 1"],
        ["BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"],
        ["BEGIN", "PRAGMA main.'query_only'(0)", "DELETE FROM t", "COMMIT"],
        [".open app.db", "DELETE FROM t"],
        [".open --create other.db"],
        [".import --csv /dev/null t"],
        [".restore --replace /dev/null"],
    ],
    ids=" ".join,
)
def test_readonly_refuses_changes(db, commands):
    done = run("--readonly", *db, *commands)
    assert (done.returncode, "readonly" in done.stderr) == (1, True), done.stderr
    assert run("--readonly", *db, "SELECT * FROM t", "PRAGMA user_version").stdout == "x,y|\n0\n"


def test_readonly_allows_reading(db, tmp_path):
    done = run("--readonly", *db, "BEGIN READ ONLY", "SELECT 1", "COMMIT", ".dump", f".backup {tmp_path}/copy.db")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.skipif(shutil.which("unshare") is None or shutil.which("ip") is None, reason="needs unshare and ip")
def test_a_missing_or_foreign_certificate_is_not_waited_for(tmp_path):
    """In a network namespace, because clients of a loopback address use a Unix socket without TLS."""
    if subprocess.run(["unshare", "-rn", "true"], check=False).returncode != 0:
        pytest.skip("network namespaces are not allowed")
    for authority in ("ours", "other"):
        assert run("certs", tmp_path / authority, "10.9.0.1").returncode == 0
    script = """
        ip link set lo up && ip addr add 10.9.0.1/32 dev lo
        tls() { echo "--cert $1/10.9.0.1/cluster.crt --key $1/10.9.0.1/cluster.key --ca $1/ca.crt"; }
        DQLITEPY_TLS_CERT=ours/10.9.0.1/cluster.crt DQLITEPY_TLS_KEY=ours/10.9.0.1/cluster.key DQLITEPY_TLS_CA=ours/ca.crt \\
          timeout 100 "$0" serve node --address 10.9.0.1:9001 2> node.log &
        "$0" --create $(tls ours) 10.9.0.1:9001 app.db 'SELECT 7'
        "$0" 10.9.0.1:9001 app.db 'SELECT 1'; echo $?
        "$0" $(tls other) 10.9.0.1:9001 app.db 'SELECT 1'; echo $?
        # A directory's certificate is used if a member refuses plain connections, even if the others are down.
        cp node/cluster.yaml ours/10.9.0.1
        "$0" --create ours/10.9.0.1 app.db 'SELECT 8'
        printf -- '- ID: %s\\n  Address: 10.9.0.1:900%s\\n  Role: 0\\n' 2 2 3 3 >> ours/10.9.0.1/cluster.yaml
        "$0" --create ours/10.9.0.1 app.db 'SELECT 9'
        kill $!; wait
    """
    command = ["unshare", "-rn", "sh", "-c", script, PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == "7\n1\n1\n8\n9\n", done.stderr
    assert done.stderr.count("--cert, --key and --ca") == 2


def test_an_option_with_one_dash_is_refused_with_advice(db):
    for words, advice in {
        "-header -csv": ".headers on",
        "--header --csv": ".headers on",
        "-html": "two dashes",
        "-csv": "two dashes",
        "status -host": "two",
    }.items():
        done = run(*words.split(), *db, "SELECT 1 AS a")
        assert (done.returncode, done.stdout) == (2, "") and advice in done.stderr
    assert run("--csv", *db, ".headers on", "SELECT 1 AS a").stdout == "a\n1\n"
    assert all("Usage" in run(word).stdout for word in ("-h", "-help", "--help"))
