"""Harms random files, disks and settings of running members. If `status --check` then passes, a disaster must cost nothing.

The files come from the directory's listing, and the settings from the reference, so the test knows no list of faults. After a
fault is undone, the check must pass again. DQLITEPY_TEST_CHECK="7 40" sets the seed and the number of rounds of the long form.
"""

import os
import random
import re
import shutil
import subprocess
import time
from contextlib import ExitStack, suppress

import libdqlitepy
import pytest
from open_hosts import UNPRIVILEGED, Hosts
from support import ROOT, wait_until
from support.seeds import chosen_seed

# The switches and the counts among a node's settings, with their defaults. TLS would need certificates.
SETTINGS = re.findall(
    r"^\| `(?!tls)(\w+)` \|[^|]*\| `?(yes|no|\d)`? \| \w+ \|$", (ROOT / "docs/reference/settings.md").read_text(), re.M
)


def any_file(host, rng):
    file = rng.choice(sorted(it for it in host.dir.rglob("*") if it.is_file()))
    print("   ", file.name)
    return file


def restore_rights(host):
    """The node may have renamed the file meanwhile."""
    for file in host.dir.rglob("*"):
        with suppress(FileNotFoundError):
            os.chown(file, os.getuid(), os.getgid())
            file.chmod(0o700 if file.is_dir() else 0o600)


def remove(hosts, host, rng, undo):
    any_file(host, rng).unlink()


def move_away(hosts, host, rng, undo):
    """Like `mv PREFIX* ..`. The files keep a link, and the node can still write to those that it has open."""
    for file in list(host.dir.glob(f"{any_file(host, rng).name[:5]}*")):
        if file.is_file():
            file.rename(hosts.work / f"moved-{rng.getrandbits(64)}")


def truncate(hosts, host, rng, undo):
    file = any_file(host, rng)
    os.truncate(file, int(file.stat().st_size * rng.choice([0, 0.001, rng.random()])))


def change_mode(hosts, host, rng, undo):
    any_file(host, rng).chmod(rng.choice([0, 0o200, 0o400]))
    undo.callback(restore_rights, host)


def change_owner(hosts, host, rng, undo):
    os.chown(any_file(host, rng), 65533, 65533)
    undo.callback(restore_rights, host)


def remount(hosts, host, rng, undo):
    subprocess.run(["mount", "-o", "bind,ro", host.dir, host.dir], check=True)
    undo.callback(subprocess.run, ["umount", "-l", host.dir], check=True)


def change_setting(hosts, host, rng, undo):
    key, default = rng.choice(SETTINGS)
    host.settings[key] = {"yes": "no", "no": "yes"}.get(default) or rng.choice([1, 2, 5])
    print("   ", key, host.settings[key])
    hosts.launch(host)
    wait_until(lambda: "unreachable" not in hosts.check().stdout, 30, host.log)
    undo.callback(hosts.launch, host)
    undo.callback(host.settings.pop, key)


def passes(hosts):
    """Gives the members some time to repair themselves. No pause follows a pass, so a verdict that is too early shows."""
    return any(hosts.check().returncode == 0 or time.sleep(0.3) for _ in range(6))


def live_through(hosts, rng, faults):
    for host, mode in zip(hosts.nodes, [{"storage": "memory"}, {"packed_log": "yes"}, {"packed_log": "no"}], strict=True):
        host.settings = mode | {"snapshot_params": rng.choice(["16,16,static", "64,64,static"])}
    hosts.launch()
    hosts.wait_for_check()
    for fault in faults:
        hosts.write(rng.randint(1, 20))
        victim, witness, lost = rng.sample(hosts.nodes, 3)
        print(fault.__name__, victim.label, victim.settings)
        with ExitStack() as undo:
            for _ in range(rng.randint(1, 3) if fault in (remove, truncate) else 1):
                with suppress(FileNotFoundError):
                    fault(hosts, victim, rng, undo)
            with suppress(libdqlitepy.Error):
                hosts.write(rng.choice([0, 3]))
            if has_passed := passes(hosts):
                hosts.write(rng.choice([0, 1]))
                lost.kill()
                hosts.launch(victim, witness)
                hosts.verify()
                hosts.write()
                hosts.launch(lost)
            else:
                print("   ", hosts.check().stderr.splitlines()[-1])
        if not has_passed:
            victim.kill()
            if fault in (remove, move_away, truncate):
                shutil.rmtree(victim.dir)
            hosts.launch(victim)
        hosts.wait_for_check()
    hosts.verify()


def test_a_passing_check_survives_lost_files(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        live_through(hosts, random.Random(chosen_seed(1)), [remove, truncate, change_setting, remove])


@pytest.mark.long
@pytest.mark.needs("root", "mounts")
def test_a_passing_check_survives_any_fault(tmp_path):
    seed, count = map(int, os.environ.get("DQLITEPY_TEST_CHECK", f"{chosen_seed(2)} 30").split())
    print("seed", seed)
    rng = random.Random(seed)
    weights = {remove: 4, move_away: 4, truncate: 4, change_mode: 3, change_owner: 3, change_setting: 2, remount: 1}
    faults = rng.choices(list(weights), list(weights.values()), k=count)
    with Hosts(tmp_path, 3, UNPRIVILEGED) as hosts:
        live_through(hosts, rng, faults)
