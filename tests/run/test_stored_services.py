"""The configuration, the secret and the invitation of a release's `init` keep working. stored_service.py writes them."""

import tarfile

import pytest
from support import PROGRAM, ROOT

from .file_hosts import active
from .hosts import execute, plain_rows
from .stored_service import ADDRESS, TOP


def replace(path, old, new):
    assert old in (text := path.read_text())
    path.write_text(text.replace(old, str(new)))


@pytest.mark.every_case
@pytest.mark.parametrize("release", ["f8473849", "e734c0ee", "385fb9b0", "2dada292", "b1f5b600", "0224a9e4"])
def test_a_service_continues_and_its_invitation_admits_a_host(hosts, tmp_path, release):
    first, second = hosts(2).nodes
    with tarfile.open(ROOT / f"tests/library/data/service-{release}.tar.xz") as archive:
        archive.extractall(tmp_path)
    # Both hosts share this machine with other tests, so they need folders and addresses of their own.
    invitation = tmp_path / "first.invitation"
    replace(invitation, f"{TOP}/folder", second.folder)
    for file in (tmp_path / "first.toml", invitation):
        replace(file, TOP, tmp_path)
        replace(file, ADDRESS, first.address)
    on_first, on_second = ((PROGRAM, f"--config={tmp_path}/{name}.toml") for name in ("first", "second"))

    # The files of 0.9 and earlier record no choice about the mount, so they need the upgrade step.
    needs_step = release != "0224a9e4"
    if needs_step:
        refused = execute(*on_first, "run", check=False)
        assert refused.returncode == 78 and "`mount = false`" in refused.stderr
        (tmp_path / "first.toml").write_text("mount = false\n" + (tmp_path / "first.toml").read_text())
    first.spawn_command(*on_first, "run")
    active(first)
    (tmp_path / "folder/cache").write_text("excepted")
    join = (*on_second, "join", "--yes", "--no-systemd", invitation, "--address", second.address)
    if needs_step:
        assert "say --no-mount" in execute(*join, check=False).stderr and not (tmp_path / "second.toml").exists()
        join += ("--no-mount",)
    execute(*join)
    second.spawn_command(*on_second, "run", "--service")
    execute(*on_first, "activate", second.ready().address)
    assert (active(second).folder / "log").read_text() == "start\n" * 3
    assert not (second.folder / "cache").exists()
    assert (tmp_path / "second.data/node/cluster.crt").exists()

    execute(*on_second, "backup", tmp_path / "store")
    execute(*on_second, "restore", "--database=app.db", "--output", tmp_path / "restored.db")
    assert plain_rows(tmp_path / "restored.db") == ["1", "2", "3"]
