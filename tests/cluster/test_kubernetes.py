"""The commands and probes of packaging/container, run in namespaces by a test that plays the StatefulSet's controller.

Each pod has a read-only root with nothing but the program and its libraries, the manifest's user, and one writable volume.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import threading

import pytest
import yaml
from support import PROGRAM, ROOT, wait_until
from support.program import addresses

from .hosts import WAIT

FILES = ROOT / "packaging/container"
MANIFEST = {it["kind"] + "/" + it["metadata"]["name"]: it for it in yaml.safe_load_all((FILES / "statefulset.yaml").read_text())}
SET = MANIFEST["StatefulSet/dqlitepy"]["spec"]
POD = SET["template"]["spec"]
[CONTAINER] = POD["containers"]
[VOLUME] = [mount["mountPath"] for mount in CONTAINER["volumeMounts"]]
IMAGE = (FILES / "Containerfile").read_text().rpartition("\nFROM ")[2]
USER = f"{POD['securityContext']['runAsUser']}:{POD['securityContext']['runAsGroup']}"

# $1 is the root, $2 the volume, $3 its mount point.
SANDBOX = """set -e
mount --bind "$1" "$1"
mount -o remount,bind,ro "$1"
for path in /dev /proc /etc/hosts /etc/nsswitch.conf; do mount --rbind $path "$1$path"; done
mount --bind "$2" "$1$3"
shift 3
exec "$@"
"""


def instruction(name):
    return re.findall(rf"^{name} (.*)", IMAGE, re.MULTILINE)


class StatefulSet:
    def __init__(self, site):
        self.site, self.root = site, site.work / "root"
        self.pods = site.add(*(f"dqlitepy-{n}.{SET['serviceName']}.test.svc.cluster.local" for n in range(5)))
        self.free_ips = (f"10.77.0.{n}" for n in range(100, 200))
        [self.command] = [json.loads(it) + json.loads(instruction("CMD")[0]) for it in instruction("ENTRYPOINT")]
        libraries = re.findall(r"(/\S+) \(", subprocess.check_output(["ldd", PROGRAM], text=True))
        for source, path in [(PROGRAM, self.command[0]), *((it, it) for it in libraries)]:
            (self.root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, self.root / path[1:])
        for path in ("dev", "proc", "etc", VOLUME[1:]):
            (self.root / path).mkdir(parents=True)
        for path in ("etc/hosts", "etc/nsswitch.conf"):
            (self.root / path).touch()

    def environment(self, pod):
        fields = {"metadata.name": pod.name.partition(".")[0], "metadata.namespace": "test"}
        variables = dict(it.split("=") for it in instruction("ENV"))
        for it in CONTAINER["env"]:
            if secret := it.get("valueFrom", {}).get("secretKeyRef"):
                variables[it["name"]] = (self.site.work / secret["key"]).read_text()
                continue
            value = it["value"] if "value" in it else fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[it["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], value)
        return variables

    def create(self, *pods):
        """Each pod gets a new IP address. Its name resolves only when it runs already."""
        for pod in pods:
            pod.ip = next(self.free_ips)
            self.site.net.inside(pod.number, "addr flush dev eth0", f"addr add {pod.ip}/24 dev eth0")
            if not pod.dir.exists():
                # As fsGroup leaves a new volume.
                (pod.dir / "lost+found").mkdir(parents=True)
                os.chown(pod.dir, 0, POD["securityContext"]["fsGroup"])
                pod.dir.chmod(0o2775)
            sandbox = ["sh", "-c", SANDBOX, "sh", self.root, pod.dir, VOLUME, "chroot", f"--userspec={USER}", self.root]
            pod.spawn_command(*sandbox, *self.command, **self.environment(pod))
        for pod in pods:
            self.wait_for(pod, "livenessProbe")
        self.site.resolve([pod for pod in self.pods if pod.alive])

    def delete(self, *pods):
        for pod in pods:
            pod.send(signal.SIGTERM)
        assert [pod.wait_for_exit() for pod in pods] == [0] * len(pods), [pod.log() for pod in pods]
        self.site.resolve([pod for pod in self.pods if pod.alive])

    def probe(self, pod, name):
        get = CONTAINER[name]["httpGet"]
        [port] = [it["containerPort"] for it in CONTAINER["ports"] if it["name"] == get["port"]]
        return pod.get(get["path"], port=port)

    def wait_for(self, pod, name):
        wait_until(lambda: self.probe(pod, name)[0] == 200, WAIT, lambda: f"{self.probe(pod, name)}; {pod.log()}")

    def wait_ready(self, *pods):
        for pod in pods:
            self.wait_for(pod, "readinessProbe")
            assert self.probe(pod, "livenessProbe")[0] == 200

    def update(self, pods):
        for pod in reversed(pods):
            self.delete(pod)
            self.create(pod)
            self.wait_ready(pod)


@pytest.fixture
def stateful_set(site, monkeypatch):
    if subprocess.run(["chroot", f"--userspec={USER}", "/", "true"], capture_output=True).returncode:
        pytest.skip("needs root")
    site.net.is_trusted = False
    subprocess.run([PROGRAM, "secret", site.work / "cluster.secret"], check=True, capture_output=True)
    monkeypatch.setenv("DQLITEPY_TLS_SECRET", str(site.work / "cluster.secret"))
    made = StatefulSet(site)
    site.resolve([])
    made.create(*made.pods[: SET["replicas"]])
    made.wait_ready(*made.pods[: SET["replicas"]])
    site.sql(made.pods[:3], "CREATE TABLE t(a); INSERT INTO t VALUES (0)")
    return made


def test_the_manifest_has_the_settings_that_the_tests_assume():
    assert MANIFEST[f"Service/{SET['serviceName']}"]["spec"]["publishNotReadyAddresses"]
    assert SET["podManagementPolicy"] == "Parallel" and SET["updateStrategy"] == {"type": "OnDelete"}
    assert CONTAINER["securityContext"]["readOnlyRootFilesystem"] and instruction("USER") == [USER]
    assert not {"command", "args"} & CONTAINER.keys()
    for name, it in MANIFEST.items():
        selector = it["spec"]["selector"]
        assert selector.get("matchLabels", selector) == SET["template"]["metadata"]["labels"], name


def test_the_image_does_not_start_without_a_secret(site):
    site.net.is_trusted = False
    [pod] = site.add("pod")
    variables = dict(it.split("=") for it in instruction("ENV")) | {"DQLITEPY_DIR": str(pod.dir), "DQLITEPY_ADDRESS": pod.address}
    pod.spawn_command(PROGRAM, *json.loads(instruction("CMD")[0]), **variables)
    assert pod.wait_for_exit() == 1 and "has no certificate" in pod.log()


@pytest.mark.long
def test_first_start_full_restart_and_a_lost_volume(site, stateful_set):
    pods = stateful_set.pods[:3]
    identity = site.status(pods)["cluster_id"]
    stateful_set.delete(*pods)
    pods[0].wipe()
    stateful_set.create(pods[0])
    pods[0].wait_for("/readyz", 503, "it waits for")
    stateful_set.create(*pods[1:])
    stateful_set.wait_ready(*pods)
    assert site.sql(pods[:1], "SELECT count(*) FROM t") == "1"
    assert {it["cluster_id"] for it in site.status(pods)["members"]} == {identity}


@pytest.mark.long
def test_a_full_restart_with_new_addresses(site, stateful_set):
    pods = stateful_set.pods[:3]
    for _ in range(3):
        stateful_set.delete(*pods)
        stateful_set.create(*pods)
        stateful_set.wait_ready(*pods)
        assert site.sql(pods, "SELECT count(*) FROM t") == "1"


def test_a_rolling_update_loses_no_write(site, stateful_set):
    pods, done, codes = stateful_set.pods[:3], threading.Event(), []

    def write():
        while not done.wait(0.1):
            codes.append(site.client.run(addresses(pods), "app.db", "INSERT INTO t VALUES (1)").returncode)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        stateful_set.update(pods)
    finally:
        done.set()
        writer.join()
    # 4: the outcome is unknown.
    acknowledged = codes.count(0)
    assert acknowledged <= int(site.sql(pods, "SELECT sum(a) FROM t")) <= acknowledged + codes.count(4), codes
    assert acknowledged > 0


@pytest.mark.long
@pytest.mark.parametrize("with_update", [False, True])
def test_scaling_from_three_to_five_and_back(site, stateful_set, with_update):
    pods = stateful_set.pods
    stateful_set.create(*pods[3:])
    stateful_set.wait_ready(*pods)
    assert sorted(it["role"] for it in site.status(pods)["members"]) == ["stand-by"] * 2 + ["voter"] * 3
    if with_update:
        stateful_set.update(pods)
    for pod in reversed(pods[3:]):
        done = site.client.run("remove", "--yes", pods[0].address, pod.address)
        assert done.returncode == 0, done.stderr
        stateful_set.wait_ready(*pods[:3])
        stateful_set.delete(pod)
    assert [it["role"] for it in site.status(pods[:3])["members"]] == ["voter"] * 3
    assert site.client.run("status", "--check", pods[0].address).returncode == 0
    assert site.sql(pods[:3], "SELECT count(*) FROM t") == "1"
