"""A passing `status --check` means that the service of "First steps" survives the loss of a host, and a restart of all.

Each operation pauses at its intermediate states, where the check may say anything. But if it passes, a disaster follows. After
the operation it must pass. DQLITEPY_TEST_CHECK="7 40" sets the seed and the number of operations of the long form.
"""

import json
import os
import random
import shutil
import subprocess
from contextlib import closing

import pytest
from notes_service import Service, ok
from support import PROGRAM
from support.seeds import chosen_seed


def join(service, rng):
    if len(service.hosts) < 5:
        service.start(service.add_host())
    yield


def remove(service, rng):
    """Of three hosts, the removed one is replaced."""
    host, other = rng.sample(service.hosts, 2)
    ok("remove", "--yes", other.dir, host.address)
    yield
    host.destroy()
    service.hosts.remove(host)
    if len(service.hosts) < 3:
        service.add_host()
    yield


def reinstall(service, rng):
    host = rng.choice(service.hosts)
    host.destroy()
    service.start(host)
    yield


def renew(service, rng):
    hosts = rng.sample(service.hosts, rng.randint(1, len(service.hosts)))
    mistake = rng.choice(["old key", "open key", "no key", "damaged pool", "own authority"])
    for host in hosts:
        match mistake:
            case "own authority":
                host.renew(authority=f"certs of {host.dir.name}")
            case "old key":
                host.renew("cluster.crt")
            case "open key":
                (host.dir / "cluster.key").chmod(0o644)
            case "no key":
                (host.dir / "cluster.key").unlink()
            case "damaged pool":
                (host.dir / "readers.crt").write_text("-----BEGIN")
    yield
    for host in hosts:
        (host.dir / "readers.crt").unlink(missing_ok=True)
        host.renew()


def overwrite_identities(service, rng):
    """Like a script that copies one host's small files to all, and a disk that damages the rest."""
    info = (rng.choice(service.hosts).dir / "info.yaml").read_text()
    for host in service.hosts:
        (host.dir / "info.yaml").write_text(info)
        for file in host.dir.glob("cluster-id*"):
            file.unlink() if rng.random() < 0.5 else file.write_text("damaged\n")
    yield


def delete_links(service, rng):
    """All hosts reach their directories through links, which somebody tidies away."""
    service.close()
    for host in service.hosts:
        host.path = host.dir.with_suffix(".link")
        host.path.symlink_to(host.dir)
    service.start(*service.hosts)
    service.wait_for_check(rng.choice(service.hosts))
    for host in service.hosts:
        host.path.unlink()
    yield
    service.close()
    for host in service.hosts:
        host.path = host.dir


def admit_client(service, rng):
    """At first only the leader gets the readers' pool. A reader, unlike other clients, uses TLS on loopback too."""
    leader, certs = service.leader(), service.work / "certs"
    ok("certs", certs, "--reader=app")
    for host in service.hosts:
        (host.dir / "readers.crt").unlink(missing_ok=True)
    shutil.copy(certs / "readers-ca.crt", leader.dir / "readers.crt")
    service.client = [f"DQLITEPY_TLS_CERT={certs}/app/cluster.crt", f"DQLITEPY_TLS_KEY={certs}/app/cluster.key"]
    yield
    for host in service.hosts:
        host.renew()


def recover(service, rng):
    """The check has passed since the last write, so any host has all rows."""
    survivor, *lost = rng.sample(service.hosts, len(service.hosts))
    service.close()
    for host in lost:
        host.destroy()
    ok("recover", "--yes", survivor.dir)
    for host in (survivor, lost[0]):
        service.start(host)
        host.wait()
        yield


def restore(service, rng):
    store = service.work / f"store{len(service.notes)}"
    ok("backup", rng.choice(service.hosts).dir, store)
    for host in service.hosts:
        host.destroy()
    service.start(*service.hosts)
    host = rng.choice(service.hosts)
    service.wait_for_check(host)
    ok("restore", "--yes", host.dir, store)
    yield


def destroy_one(service, rng):
    rng.choice([service.leader(), rng.choice(service.running())]).destroy()
    assert service.running(), "the only host is lost"


def restart_all(service, rng):
    hosts = service.running()
    service.close()
    service.start(*rng.sample(hosts, len(hosts)))


OPERATIONS = [join, remove, reinstall, renew, overwrite_identities, delete_links, admit_client, recover, restore]
DISASTERS = [restart_all, destroy_one]


def live_through(work, rng, operations):
    def cluster_id():
        return json.loads(ok("status", "--json", service.running()[0].dir))["cluster_id"]

    def survive(disaster):
        print(" ", disaster.__name__)
        before = cluster_id()
        disaster(service, rng)
        service.verify()
        assert cluster_id() == before
        for host in service.running() if service.client else []:
            query = [PROGRAM, host.address, "app.db", "SELECT 1"]
            subprocess.run(["env", *service.client, *query], check=True, timeout=60)

    def complete():
        service.start(*(host for host in service.hosts if not host.process))
        # No pause comes between the first pass and the disaster, so a verdict that is too early shows.
        service.wait_for_check(rng.choice(service.hosts))

    with closing(Service(work)) as service:
        for _ in range(3):
            service.add_host()
        for operation in operations:
            complete()
            service.verify()
            service.wait_for_check(rng.choice(service.hosts))
            print(operation.__name__, "with", len(service.hosts), "hosts")
            for _ in operation(service, rng):
                for disaster in DISASTERS:
                    if service.check(rng.choice(service.running())).returncode == 0:
                        survive(disaster)
            complete()
            survive(rng.choice(DISASTERS))


def test_a_passing_check_keeps_its_promise(tmp_path):
    rng = random.Random(chosen_seed(1))
    live_through(tmp_path, rng, [renew, rng.choice([remove, recover])])


@pytest.mark.long
@pytest.mark.parametrize("operation", [overwrite_identities, delete_links, admit_client])
def test_a_passing_check_keeps_its_promise_after_a_mistake(tmp_path, operation):
    live_through(tmp_path, random.Random(chosen_seed(1)), [operation])


@pytest.mark.long
def test_a_passing_check_keeps_its_promise_for_a_whole_life(tmp_path):
    seed, count = map(int, os.environ.get("DQLITEPY_TEST_CHECK", f"{chosen_seed(2)} 27").split())
    print("seed", seed)
    rng = random.Random(seed)
    live_through(tmp_path, rng, rng.sample((OPERATIONS * count)[:count], count))
