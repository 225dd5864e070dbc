"""Whose file wins under `run --files`: at the first start, and after the folder was changed while `run` was down."""

import random

import pytest
from support import wait_until
from support.seeds import chosen_seed

from .file_hosts import active, script, set_aside, start, stored_paths
from .hosts import unmount_below


@pytest.mark.parametrize("chooser", [0, pytest.param(1, marks=pytest.mark.long)])
def test_import_from_on_another_host_than_the_chosen_one(hosts, chooser):
    both = sorted(hosts(2).nodes, key=lambda host: host.address)
    other, chosen = both[chooser], both[1 - chooser]
    for host in both:
        (host.folder / "key").write_text(host.address)
    start(other, "--import-from", chosen.address)
    start(chosen)
    active(*both)
    assert [(host.ready().folder / "key").read_text() for host in both] == [chosen.address] * 2
    assert set_aside(other) == {"key": other.address.encode()}


def running_without_files(hosts):
    """Returns three hosts in the order of their turns. Each has a file that is named after it."""
    cluster = hosts(3)
    for host in cluster.nodes:
        (host.folder / host.address).write_text("own")
        host.start("--one-instance")
    ready = [host.ready() for host in cluster.nodes]
    cluster.settle()
    return sorted(ready, key=lambda host: host.address)


@pytest.mark.long
def test_the_choice_of_a_stopped_host_does_not_count(hosts):
    first, second, third = running_without_files(hosts)
    first.stop()
    start(first, "--import-from", third.address).wait_for_log(f"for {third.address} to start with --files")
    third.stop()
    first.kill()
    start(third)
    waits = f"for {first.address} to start with --files"
    wait_until(lambda: waits in third.log() or stored_paths(second), 30, third.log)
    assert stored_paths(second) == []
    start(first)
    second.stop()
    assert stored_paths(start(second).ready()) == [first.address, second.address, third.address]


@pytest.mark.long
def test_hosts_that_choose_each_other_are_refused(hosts):
    first, second, _ = running_without_files(hosts)
    first.stop()
    start(first, "--import-from", second.address).wait_for_log(f"for {second.address} to start with --files")
    second.stop()
    start(second, "--import-from", first.address)
    wait_until(lambda: not second.alive, 30, second.log)
    assert f"--import-from is {first.address} on this host and {second.address} on {first.address}" in second.log()
    assert stored_paths(start(second).ready()) == [second.address]


@pytest.mark.long
def test_a_host_that_starts_again_without_import_from_withdraws_its_choice(hosts):
    first, second, absent = running_without_files(hosts)
    for host, options in ((first, ["--import-from", absent.address]), (second, [])):
        host.stop()
        start(host, *options).wait_for_log(f"for {absent.address} to start with --files")
    first.stop()
    start(first)
    wait_until(lambda: second.address in stored_paths(second), 30, "two hosts have added their files")
    absent.stop()
    assert stored_paths(start(absent).ready()) == [first.address, second.address, absent.address]


@pytest.mark.long
@pytest.mark.parametrize(
    "chosen_host_has_option",
    [True, pytest.param(False, marks=pytest.mark.xfail(strict=True, raises=AssertionError, reason="docs/reference/dangers.md"))],
)
def test_a_choice_passes_a_host_without_files(hosts, chosen_host_has_option):
    first, second, third = running_without_files(hosts)
    second.stop()
    start(second, "--import-from", third.address).wait_for_log(f"for {third.address} to start with --files")
    third.stop()
    start(third, *(["--import-from", third.address] if chosen_host_has_option else []))
    wait_until(lambda: f"for {first.address} to start" in third.log() or stored_paths(first), 30, third.log)
    assert stored_paths(first) == [third.address]


@pytest.mark.parametrize("end", ["kill", pytest.param("stop", marks=pytest.mark.long)])
def test_random_changes_while_run_is_down_lose_no_content(host, end):
    chance = random.Random(chosen_seed(1))
    actions = ["keep", "delete", "shorten", "rename", "append", "overwrite", "overwrite longer"] * 3
    chance.shuffle(actions)
    before = {f"f{number}": chance.randbytes(chance.choice([20, 9000, 70_000])) for number in range(len(actions))}
    for name, content in before.items():
        (host.folder / name).write_bytes(content)
    script(active(start(host, lease="6s").ready()), "commit()")
    getattr(host, end)()

    def files():
        return {path.name: path.read_bytes() for path in host.folder.glob("f*")}

    for (name, content), action in zip(before.items(), actions, strict=True):
        path = host.folder / name
        if action == "delete":
            path.unlink()
        elif action == "rename":
            path.rename(f"{path}-moved")
        elif "overwrite" in action:  # as `cp` does it, with the same inode
            other = bytearray(content + b"more" * ("longer" in action))
            other[chance.choice([0, len(content) - 1])] ^= 1
            path.write_bytes(other)
        elif action != "keep":
            path.write_bytes(content[:10] if action == "shorten" else content + b"more")
    # After a kill, the changes may be the program's. After a stop, missing files return.
    expected = files() if end == "kill" else before | files()
    rescued = ("shorten", "overwrite", "overwrite longer", "delete" if end == "kill" else "append")
    script(active(start(host, lease="6s").ready()), "commit()")
    assert files() == expected and stored_paths(host) == sorted(expected)
    assert set_aside(host) == {name: before[name] for name, action in zip(before, actions, strict=True) if action in rescued}


def test_an_earlier_copy_destroys_no_file_that_was_synced_through_the_mount(host):
    script(active(start(host, "--mount", lease="6s").ready()), "Path('balance').write_text('new'); commit()")
    host.kill()
    unmount_below(host.folder)
    (host.folder / "balance").write_text("old")
    script(active(start(host, "--mount", lease="6s").ready()), "commit()")
    assert set_aside(host) == {"balance": b"new"}
