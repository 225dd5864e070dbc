"""Every command works on a data directory in which a node runs: with foreign entries, on a volume, and as a service's user."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
import support
from support.paths import PROGRAM
from support.program import run, servers
from support.tools import need

SERVICE = 65534


def add_foreign_entries(directory):
    (directory / "lost+found").mkdir(mode=0o700)
    (directory / "tls-old").mkdir()
    (directory / "broken").symlink_to("nowhere")
    (directory / "notes.txt").write_text("kept")
    (directory / "notes.txt").chmod(0o600)
    os.mkfifo(directory / "pipe")


def ok(*words):
    done = subprocess.run(list(map(str, words)), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, done
    return done.stdout


def stopped_members(folder, count):
    with servers(folder, count, "--voters", "5") as cluster:
        assert run("--create", cluster.list, "app", "CREATE TABLE t AS SELECT 42").returncode == 0
        cluster.settle()
        for member in cluster.nodes:
            member.kill()
        return [member.dir for member in cluster.nodes]


def use_every_command(program, directory):
    """Returns the copy that `recover` has made."""
    ok(*program, "doctor", directory)
    copy = Path(json.loads(ok(*program, "recover", "--yes", "--json", directory))["copy"])
    ok(*program, "move", "--yes", directory, "--address", support.free_address())
    for source in directory, copy:
        ok(*program, "doctor", source)
        ok(*program, "extract", source, source / "extracted")
        (file,) = (source / "extracted").iterdir()
        assert ok("sqlite3", file, "SELECT * FROM t") == "42\n"
    assert (directory / "notes.txt").read_text() == "kept"
    return copy


def test_foreign_entries(tmp_path):
    (directory,) = stopped_members(tmp_path, 1)
    add_foreign_entries(directory)
    assert use_every_command([PROGRAM], directory).parent == directory.parent


@pytest.mark.parametrize("left", [[], ["open-99", "reserve", "cluster.yaml.copy", ".probe"]], ids=["clean", "root was killed"])
def test_a_user_who_owns_only_the_directory(left):
    need("root")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        (directory,) = stopped_members(folder, 1)
        ok("chown", "-R", f"{SERVICE}:{SERVICE}", directory)
        add_foreign_entries(directory)
        for file in left:
            (directory / file).unlink(missing_ok=True)
            (directory / file).touch(mode=0o600)
        program = ["setpriv", f"--reuid={SERVICE}", f"--regid={SERVICE}", "--clear-groups", shutil.copy(PROGRAM, folder)]
        assert use_every_command(program, directory).parent == directory
        assert not [file for file in directory.iterdir() if file.name in left and file.stat().st_uid == 0]


def test_recover_empties_a_volume(tmp_path):
    need("mounts")
    remaining = stopped_members(tmp_path, 5)[:2]
    for directory in remaining:
        add_foreign_entries(directory)
    script = 'mount --bind "$1" "$1" && mount --bind "$2" "$2" && exec "$0" recover --yes --json "$@"'
    report = json.loads(ok("unshare", "--mount", "sh", "-c", script, PROGRAM, *remaining))
    (emptied,), (copy,) = map(Path, report["emptied"]), map(Path, report["emptied_copies"])
    assert {entry.name for entry in emptied.iterdir()} == {"lost+found", "tls-old", "broken", "pipe", copy.name}
    ok(PROGRAM, "extract", copy, tmp_path / "extracted")
    assert [ok("sqlite3", file, "SELECT * FROM t") for file in (tmp_path / "extracted").iterdir()] == ["42\n"]
