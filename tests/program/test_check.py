"""`status --check` fails in states that the next fault would end, and its advice leads out of them."""

import json
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import pytest
from notes_service import ok
from support import PROGRAM, free_address, host_and_port, wait_until
from support.harness import Cluster
from support.program import Server, own_warnings, run, servers, status

DAY, USER = 86400, 65533
AUTHORITY = """[ca]
default_ca=it
[it]
database=index
new_certs_dir=.
rand_serial=yes
policy=any
copy_extensions=copy
[any]
CN=supplied
"""


def fails(target, *words):
    done = run("status", "--check", target)
    assert done.returncode == 1 and all(word in done.stderr for word in words), done.stderr


def passes_soon(target):
    wait_until(lambda: run("status", "--check", target).returncode == 0, 20, lambda: run("status", target))


def serve(server, *arguments, **variables):
    """The first member founds its cluster at once, so that the others can be added one by one."""
    forced = {"DQLITEPY_BOOTSTRAP": "force"} if server.number == 1 and not (server.dir / "info.yaml").exists() else {}
    server.serve(*arguments, **forced, **variables)
    server.wait_for_log(" serves ")


def certify(server, work, host=None):
    host = host or host_and_port(server.address)[0]
    ok("certs", work / "certs", host, "--reader=reports")
    server.dir.mkdir(exist_ok=True)
    for file in (work / "certs" / host).iterdir():
        (server.dir / file.name).unlink(missing_ok=True)
        shutil.copy2(file, server.dir)


def test_the_listed_hosts_must_vote(tmp_path):
    with Cluster(tmp_path, 3, node=Server) as cluster:
        first, second, third = cluster.nodes
        for count, server in enumerate((first, second), 1):
            serve(server)
            fails(first.dir, f"only {count} of 3 intended voters", f"{third.address} from the list")
        serve(third)
        passes_soon(first.dir)
        ok("remove", "--yes", first.dir, third.address)
        fails(first.dir, "of 3 intended voters", f"{third.address} is listed and runs, but is no member")
        third.kill()
        for server in (first, second):
            server.stop()
            serve(server, [first, second])
        passes_soon(first.dir)
        fails(third.dir, f"this directory's node, {third.address}, is no member")


@pytest.mark.parametrize("voters", ["2", "3"])
def test_a_pair_needs_the_second_vote_only_if_it_asks_for_two(tmp_path, voters):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        first, second = cluster.nodes
        serve(first)
        # It joins as those of go-dqlite and 0.2 did, and no later start gives it a vote.
        serve(second, None, "--voters", "1")
        wait_until(lambda: "stand-by" in ok("status", cluster.list), 20, "the second copy")
        second.stop()
        second.serve(None, "--voters", voters)
        wait_until(lambda: all(it["reachable"] for it in status(cluster)["members"]), 20, second.log)
        if voters == "2":
            fails(cluster.list, "only 1 of 2 intended voters", "dqlitepy assign")
        else:
            passes_soon(cluster.list)
            [warning] = status(cluster)["warnings"]
            assert "dqlitepy assign" in warning
        ok("assign", "--yes", cluster.list, second.address, "voter")
        assert "dqlitepy assign" not in run("status", cluster.list).stderr


@pytest.mark.parametrize("count", [2, 3])
def test_the_remedy_for_an_absent_member_is_to_start_it(tmp_path, count):
    with servers(tmp_path, count) as cluster:
        passes_soon(cluster.list)
        cluster[count].stop() if count == 2 else cluster[count].kill()
        fails(cluster.list, "is unreachable", "What to do: Start it")
        assert "dqlitepy assign" not in run("status", cluster.list).stderr


def test_invite_sends_the_librarys_users_to_their_recipe(tmp_path):
    (tmp_path / "empty.conf").touch()
    done = run("invite", "--config", tmp_path / "empty.conf")
    assert done.returncode == 1 and "need no invitation" in done.stderr and "operating/clusters.md" in done.stderr, done.stderr


def test_listed_hosts_must_not_run_separate_clusters(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        first, second = cluster.nodes
        serve(first, None, "--voters", "1")
        ok("status", "--check", first.dir)
        serve(second, [second])
        ok("status", "--check", second.dir)
        fails(first.dir, f"{second.address} is listed, but belongs to another cluster")
        fails(cluster.list, "belongs to another cluster")


def test_a_very_long_list_is_reported(tmp_path):
    with Cluster(tmp_path, 1, node=Server) as cluster:
        serve(cluster[1], ",".join([cluster.list, *(free_address() for _ in range(200))]))
        fails(cluster.list, "only 1 of 3 intended voters")


def test_two_reinstalled_hosts_lead_to_a_recovery(tmp_path):
    with servers(tmp_path, 3) as cluster:
        survivor, *lost = cluster.nodes
        for server in lost:
            server.kill()
            shutil.rmtree(server.dir)
        survivor.kill()
        for server in cluster.nodes:
            server.serve()

        def advises(server):
            said = run("status", "--timeout=1", server.dir).stderr
            return "There is no data on" in said and f"recover with the data of {survivor.address}," in said

        for server in (survivor, lost[0]):
            wait_until(lambda it=server: advises(it), 10, lambda it=server: run("status", "--timeout=1", it.dir))


def test_unusable_files_are_a_fault_at_once(node, tmp_path):
    server, pool = node[1], tmp_path / "pool.crt"
    certify(server, tmp_path)
    for has_tls in (False, True):
        for name in ("cluster.key", "cluster.crt", "readers.crt"):
            (server.dir / name).write_text("-----BEGIN")
            fails(server.address, "could not start again", name)
            certify(server, tmp_path)
            if has_tls:
                ok("status", "--check", server.address)
            else:
                fails(server.address, "does not use yet")
        server.stop()
        serve(server, DQLITEPY_TLS_READER_CA=str(shutil.copy(server.dir / "readers.crt", pool)) if has_tls else "")
    pool.unlink()
    fails(server.address, "could not start again", pool.name)


def test_the_members_must_accept_a_renewed_certificate(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        for server in cluster.nodes:
            certify(server, tmp_path)
            serve(server)
        passes_soon(cluster.list)
        assert all("was refused" not in server.log() for server in cluster.nodes)
        for server in cluster.nodes:
            for mistake in ([tmp_path / "other authority"], [tmp_path, "other-name"]):
                certify(server, *mistake)
                fails(server.dir, f"connecting to {server.address}: TLS handshake")
                certify(server, tmp_path)
                ok("status", "--check", server.dir)


@pytest.mark.needs("root")
def test_files_that_only_root_can_use(tmp_path):
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, Cluster(tmp_path, 1, node=Server) as cluster:
        server = cluster[1]
        server.dir = Path(folder, "data")
        certify(server, tmp_path)
        subprocess.run(["chown", "-R", f"{USER}:{USER}", folder], check=True)
        program = ["setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups", shutil.copy(PROGRAM, folder)]
        server.spawn_command(*program, "serve", server.dir, "--address", server.address)
        server.wait_for_log(" serves ")
        for path in (server.dir / "cluster.key", server.dir):
            os.chown(path, 0, 0)
            fails(server.dir, "could not start again", str(path), "Permission denied")
            done = run("doctor", server.dir)
            assert done.returncode == 1 and f"chown {USER}" in done.stdout, done.stdout
            os.chown(path, USER, USER)
            ok("status", "--check", server.dir)
            ok("doctor", server.dir)
        # As a Secret of Kubernetes is mounted.
        os.chown(server.dir / "cluster.key", 0, USER)
        (server.dir / "cluster.key").chmod(0o440)
        ok("status", "--check", server.dir)
        ok("doctor", server.dir)


def test_a_certificate_fails_in_its_last_week_or_tenth(tmp_path):
    def issue(name, issuer, age, left):
        (tmp_path / "index").write_text("")
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + days * DAY)) for days in (-age, left))
        use = f"subjectAltName=IP:{host_and_port(server.address)[0]}" if name == "node" else "basicConstraints=CA:TRUE"
        signer = "-selfsign" if name == issuer else f"-cert {issuer}.crt"
        for words in (
            f"req -newkey ed25519 -nodes -subj /CN={name} -addext {use} -keyout {name}.key -out request",
            f"ca -batch -notext -config ca.cnf -md default -in request -out {name}.crt {signer} -keyfile {issuer}.key "
            f"-startdate {start} -enddate {end}",
        ):
            subprocess.run(["openssl", *words.split()], cwd=tmp_path, check=True)
        return (tmp_path / f"{name}.crt").read_text()

    def is_healthy(age, left, authority_left=1000):
        authority = issue("middle", "root", 1000, authority_left)
        (server.dir / "cluster.crt").write_text(issue("node", "middle", age, left) + authority + root)
        shutil.copy2(tmp_path / "node.key", server.dir / "cluster.key")
        if not server.alive:
            serve(server)
        found = json.loads(ok("status", "--json", server.dir))
        [text] = found["faults"] + own_warnings(found["warnings"])
        assert f"the certificate of {server.address} expires" in text
        return found["healthy"]

    (tmp_path / "ca.cnf").write_text(AUTHORITY)
    with Cluster(tmp_path, 1, node=Server) as cluster:
        server, root = cluster[1], issue("root", "root", 1000, 1000)
        server.dir.mkdir()
        assert is_healthy(358, 7.1) and not is_healthy(358, 6.9)
        assert is_healthy(0.88, 0.12) and not is_healthy(0.92, 0.08)
        assert not is_healthy(1, 364, authority_left=6)
