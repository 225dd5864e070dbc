"""`status --check` fails if a restart or a new leader would lack a file, a path, an id, a pool or memory."""

import json
import re
import shutil
import subprocess
import time

import pytest
from notes_service import ok
from open_hosts import Hosts
from support import PROGRAM, wait_until
from support.harness import Cluster
from support.network import Namespaces
from support.program import Server, run, servers, status

# The extension counts its loads in the file LOADS.
EXTENSION = """
#include <stdio.h>
__attribute__((constructor)) static void count(void) { FILE *file = fopen(LOADS, "a"); fputc('x', file); fclose(file); }
int sqlite3_extension_init(void *db, char **error, const void *api) { return 0; }
"""


def says(target, code, *words):
    """Waits, because the program reports its own files every 2 s."""

    def is_said():
        done = run("status", "--check", target)
        return (done.returncode == code and all(it in done.stderr for it in words)) or time.sleep(0.2)

    wait_until(is_said, 10, lambda: run("status", "--check", target))


def start(server, *options):
    server.serve(None, *options)
    says(server.address, 0)


def damage_id(directory):
    for name in "cluster-id", "cluster-id.copy":
        (directory / name).write_text("damaged\n")


def put_back(directory, cluster_id):
    (directory / "cluster-id.copy").unlink()
    (directory / "cluster-id").write_text(f"{cluster_id}\n")


def test_the_file_of_an_extension_is_read_but_not_loaded(tmp_path):
    file, loads = tmp_path / "plain.so", tmp_path / "loads"
    words = ["cc", "-shared", "-fPIC", f'-DLOADS="{loads}"', "-xc", "-", "-o", file]
    subprocess.run(words, input=EXTENSION, text=True, check=True)
    code = file.read_bytes()
    with servers(tmp_path, 1, "--extension", str(tmp_path / "plain")) as cluster:
        file.unlink()
        says(cluster.list, 1, "could not start again", "plain: there is no such file")
        file.touch()
        says(cluster.list, 1, "it is no shared library")
        # A new version, which the next start would load.
        file.write_bytes(code + b"\0")
        says(cluster.list, 0)
        assert loads.read_text() == "x"


@pytest.mark.parametrize("way", ["serve", "open", "run --dir", "run --databases"])
def test_a_link_must_still_lead_to_the_data(tmp_path, way):
    link, disk, other = (tmp_path / name for name in ("link", "disk", "other"))
    disk.mkdir()
    other.mkdir()
    link.symlink_to(disk)
    with Hosts(tmp_path, 1) as hosts:
        host = hosts[1]
        host.dir = link / "data"
        if way.startswith("run"):
            places = ["--dir", host.dir, "--databases", tmp_path / "folder"] if "--dir" in way else ["--databases", host.dir]
            host.spawn_command(PROGRAM, "run", "--address", host.address, *places, "--", "sleep", "600")
        else:
            host.serve() if way == "serve" else hosts.launch()
        says(hosts.list, 0)
        link.unlink()
        says(hosts.list, 1, f"{host.dir} no longer leads to")
        link.symlink_to(other)
        (other / "data").mkdir()
        says(hosts.list, 1, f"{host.dir} no longer leads to")
        link.unlink()
        link.symlink_to(disk)
        says(hosts.list, 0)
        if way.startswith("run"):
            host.stop()


@pytest.mark.parametrize("harm", ["damaged", "deleted"])
@pytest.mark.parametrize("occasion", ["check", "writes", "stop"])
def test_a_running_node_writes_its_id_again(node, harm, occasion):
    server, before = node[1], status(node)["cluster_id"]
    damage_id(server.dir)
    if harm == "deleted":
        for file in server.dir.glob("cluster-id*"):
            file.unlink()
    if occasion == "check":
        ok("status", "--check", node.list)
    elif occasion == "stop":
        server.stop()
    else:
        write = "CREATE TABLE t (a); DROP TABLE t"
        wait_until(lambda: ok("--create", node.list, "app.db", write) or "is written again" in server.log(), 10, server.log)
    if server.alive:
        server.kill()
    start(server)
    assert status(node)["cluster_id"] == before


def test_a_running_member_replaces_the_info_of_another(tmp_path):
    with servers(tmp_path, 3) as cluster:
        first, second, _ = cluster.nodes
        says(cluster.list, 0)
        own = (first.dir / "info.yaml").read_text()
        shutil.copy(second.dir / "info.yaml", first.dir)
        ok("status", "--check", cluster.list)
        first.kill()
        start(first)
        assert (first.dir / "info.yaml").read_text() == own


@pytest.mark.parametrize("choice", ["the former id", "a new id"])
def test_a_lone_node_does_not_start_with_a_damaged_id(node, choice):
    server, before = node[1], status(node)["cluster_id"]
    ok("--create", node.list, "app.db", "CREATE TABLE t AS SELECT 'kept' AS a")
    assert server.stop() == 0
    damage_id(server.dir)
    server.serve()
    assert server.wait_for_exit() == 1
    doctor = run("doctor", server.dir)
    assert doctor.returncode == 1
    assert all("make the id the file's only line" in text for text in (server.log(), doctor.stdout))
    assert "follow dqlitepy doctor" in run("status", server.dir).stderr
    if choice == "the former id":
        put_back(server.dir, before)
    else:
        for file in server.dir.glob("cluster-id*"):
            file.rename(server.dir.with_name(file.name))
    start(server)
    after = wait_until(lambda: status(node)["cluster_id"])
    assert (after == before) == (choice == "the former id")
    assert after == before or f"had no id, and has taken {after}" in server.log()
    assert ok(server.dir, "app.db", "SELECT a FROM t").strip() == "kept"


def test_members_whose_ids_are_all_damaged_take_no_new_one(tmp_path):
    with servers(tmp_path, 2) as cluster:
        says(cluster.list, 0)
        before = status(cluster)["cluster_id"]
        for server in cluster.nodes:
            server.kill()
            damage_id(server.dir)
        for server in cluster.nodes:
            server.serve()
        says(cluster.list, 1, "make the id the file's only line")
        put_back(cluster[1].dir, before)
        cluster[1].kill()
        start(cluster[1])
        assert [it["cluster_id"] for it in status(cluster)["members"]] == [before] * 2


@pytest.mark.parametrize("kind", ["client", "reader", "admin"])
def test_the_members_pools_need_an_authority_in_common(tmp_path, kind):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        host = cluster[1].address.rsplit(":", 1)[0]
        for name in "old", "new":
            ok("certs", tmp_path / name, host, f"--{kind}=app")
        old, new = ((tmp_path / name / host / f"{kind}s.crt").read_text() for name in ("old", "new"))
        for server in cluster.nodes:
            shutil.copytree(tmp_path / "old" / host, server.dir)
            server.serve()
        target, pool, differ = cluster[1].dir, cluster[2].dir / f"{kind}s.crt", f"the authorities in {kind}s.crt differ"
        says(target, 0)
        pool.write_text(old + new)
        says(target, 0, f"Warning: {differ}")
        pool.write_text(new)
        says(target, 1, f"Fault: {differ}")
        pool.unlink()
        says(target, 1, f"Fault: {differ}", f"none on {cluster[2].address}")
        pool.write_text(old)
        assert differ not in run("status", "--check", target).stderr


def test_a_memory_limit_must_hold_the_data(tmp_path):
    with Hosts(tmp_path, 3, storage="memory") as hosts:
        hosts.launch()
        hosts.write(10, size=1 << 20, timeout=30)
        hosts.wait_for_check()
        follower = next(it for it in hosts.nodes if it.address != status(hosts)["leader"])
        follower.settings["memory_limit_mb"] = 16
        hosts.launch(follower)
        says(hosts.list, 1, f"{follower.address} could not start again safely: its memory limit allows 8 MiB")
        follower.settings["storage"] = "file"
        hosts.launch(follower)
        hosts.wait_for_check()


@pytest.mark.needs("networks")
def test_the_loss_of_a_host_with_two_members_costs_one_vote(tmp_path):
    class TwoOnTheFirst(Namespaces):
        def enter(self, number):
            return super().enter(max(number - 1, 1))

        def address(self, number):
            return f"{self.host(max(number - 1, 1))}:{9000 + number}"

    def command(*words):
        return subprocess.run(third.command(PROGRAM, *words), capture_output=True, text=True, timeout=60)

    with Cluster(tmp_path, 4, network=TwoOnTheFirst, node=Server) as cluster:
        first, second, third, fourth = cluster.nodes
        for server in first, second, third:
            server.serve([first, second, third])
        wait_until(lambda: command("status", "--check", third.address).returncode == 0, 30, third.log)
        fourth.serve()
        fourth.wait_for_log(" serves ")
        wait_until(lambda: command("status", "--check", third.address).returncode == 0, 30, third.log)
        members = json.loads(command("status", "--json", third.address).stdout)["members"]
        assert len({it["address"].split(":")[0] for it in members if it["role"] == "voter"}) == 3, members
        first.kill()
        second.kill()
        assert command("--create", third.address, "app.db", "CREATE TABLE t (a)").returncode == 0


def test_members_on_loopback_keep_their_roles(tmp_path):
    with Cluster(tmp_path, 4, node=Server) as cluster:
        *three, fourth = cluster.nodes
        fourth.address = re.sub(r"^127\.\d+", "127.200", fourth.address)
        for server in three:
            server.serve(three)
        says(three[0].address, 0)
        fourth.serve()
        fourth.wait_for_log(" serves ")
        says(fourth.address, 0)
        found = json.loads(ok("status", "--json", fourth.address))
        assert {it["address"] for it in found["members"] if it["role"] == "voter"} == {it.address for it in three}
        assert not [it for it in found["warnings"] if "share a host" in it]


@pytest.mark.needs("mounts")
@pytest.mark.parametrize("kind", ["tmpfs", "overlay"])
def test_data_and_stores_that_will_not_last_get_a_warning(tmp_path, kind, monkeypatch):
    monkeypatch.setattr("support.program.own_warnings", list)
    layers, disk = tmp_path / "layers", tmp_path / "disk"
    for folder in layers, disk:
        folder.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "none", folder], check=True)
    if kind == "overlay":
        options = {name: layers / name for name in ("lowerdir", "upperdir", "workdir")}
        for folder in options.values():
            folder.mkdir()
        layout = ",".join(f"{name}={folder}" for name, folder in options.items())
        subprocess.run(["mount", "-t", kind, "-o", layout, "none", disk], check=True)
    with Cluster(tmp_path, 1, node=Server) as cluster:
        server, store = cluster[1], disk / "store"
        server.dir = disk / "data"
        start(server, "--backup", str(store))
        for what in "data", "backup store":
            says(cluster.list, 0, f"Warning: the {what} of {cluster.list} is on tmpfs or a container's")
        ok("--create", cluster.list, "app.db", "CREATE TABLE t (a)")
        assert f"the store {store} is on tmpfs" in server.log()
        assert f"the store {store} is on tmpfs" in run("status", "--check", "--backup", store, cluster.list).stderr
