"""`status --check` asks each member whether it would start and can write. A node replaces the files that it has lost."""

import errno
import json
import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
import support
from notes_service import ok
from open_hosts import UNPRIVILEGED, Hosts
from support import wait_until
from support.harness import Cluster
from support.program import Server, run, status
from support.releases import also_mixed
from support.storage import faulty_disk


@pytest.fixture(scope="module")
def preload(tmp_path_factory):
    return faulty_disk(tmp_path_factory.mktemp("calls"), Path(support.__file__).with_name("failing_calls.c").read_text())


def begin(hosts, preload=None):
    for host in hosts.nodes:
        host.variables |= {"DQLITEPY_TEST_FAULTY_DIR": str(host.dir), "DQLITEPY_TEST_WITHOUT_AIO": "", **(preload or {})}
    hosts.launch()
    hosts.wait_for_check()
    hosts.write(5)
    hosts.wait_for_check()


def fail(host, site, code):
    """Returns the file whose removal ends the fault."""
    (fault := Path(f"{host.dir}.fault")).write_text(f"{site} {code} 0 {1 << 30}")
    return fault


def remove(host, *patterns):
    files = [file for pattern in patterns for file in host.dir.glob(pattern) if file.is_file()]
    assert files
    for file in files:
        # The node deletes obsolete segments itself, after it has stored its state again.
        file.unlink(missing_ok=True)


@pytest.mark.parametrize("storage", ["memory", "file"])
def test_a_write_after_the_open_segments_were_deleted_survives_with_all_before(tmp_path, storage):
    with Hosts(tmp_path, 1, storage=storage) as hosts:
        begin(hosts)
        remove(hosts[1], "open-*")
        try:
            hosts.write()
        except libdqlitepy.Error as error:
            # The node's check in the background has found the fault before the write.
            assert "Do not stop the node" in str(error)
            hosts.wait_for_check()
        hosts.launch()
        hosts.verify()


def test_a_write_after_a_passing_check_avoids_segments_that_were_moved_away(tmp_path):
    with Hosts(tmp_path, 1) as hosts:
        begin(hosts)
        for file in list(hosts[1].dir.glob("open-*")):
            file.rename(tmp_path / file.name)
        hosts.wait_for_check()
        hosts.write()
        hosts.launch()
        hosts.verify()


@pytest.mark.parametrize("size", [12_000, 1 << 20], ids=["some_entries", "all_entries"])
def test_a_node_without_room_keeps_what_a_shortened_segment_still_has(tmp_path, preload, size):
    def stored():
        return json.loads(run("doctor", "--json", hosts[1].dir).stdout)["last_index"]

    with Hosts(tmp_path, 1) as hosts:
        begin(hosts, preload)
        fail(hosts[1], "write tmp-*", errno.ENOSPC)
        hosts[1].worker.pause()
        os.truncate(segment := hosts[1].dir / "open-1", size)
        before = stored()
        hosts[1].worker.resume()
        hosts.check()
        wait_until(lambda: not segment.exists(), 30, hosts[1].log)
        hosts[1].kill()
        assert stored() >= before > 1


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENOMEM], ids=errno.errorcode.get)
def test_a_shortened_segment_that_cannot_be_read_is_set_aside(tmp_path, preload, code):
    with Hosts(tmp_path, 1) as hosts:
        begin(hosts, preload)
        fault = fail(hosts[1], "open open-1", code)
        remains = (segment := hosts[1].dir / "open-1").read_bytes()[:12_000]
        os.truncate(segment, len(remains))
        hosts.check()
        wait_until(lambda: not segment.exists(), 30, hosts[1].log)
        assert [it.read_bytes() for it in hosts[1].dir.glob("corrupt-*-open-1")] == [remains]
        fault.unlink()
        hosts.wait_for_check()
        hosts.write()
        hosts.launch()
        hosts.verify()


def test_a_segment_that_is_moved_back_after_its_replacement_is_a_fault(tmp_path):
    with Hosts(tmp_path, 1) as hosts:
        begin(hosts)
        moved = [file.rename(tmp_path / file.name) for file in list(hosts[1].dir.glob("open-[1-9]*"))]
        hosts.wait_for_check()
        hosts.write()
        for file in moved:
            file.rename(hosts[1].dir / file.name)
        hosts.fails("open-1 was put back")
        remove(hosts[1], "open-1")
        hosts.wait_for_check()
        hosts.write()
        hosts.launch()
        hosts.verify()


@pytest.mark.parametrize("files", ["0*", "snapshot-*"])
def test_no_write_is_acknowledged_after_finished_files_were_deleted(tmp_path, preload, files):
    with Hosts(tmp_path, 1) as hosts:
        begin(hosts, preload)
        if files == "snapshot-*":
            remove(hosts[1], "0*")
            hosts.wait_for_check()
            hosts[1].wait_for_log("stored its databases again")
            hosts.launch()
        hosts.write()
        fault = fail(hosts[1], "write tmp-*", errno.ENOSPC)
        remove(hosts[1], files)
        with pytest.raises(libdqlitepy.Error):
            hosts.write()
        hosts.verify()
        fault.unlink()
        hosts.wait_for_check()
        hosts.launch()
        hosts.verify()


@pytest.mark.long
def test_idle_members_replace_their_lost_files(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        begin(hosts)
        for patterns in (["open-*"], ["snapshot-*", "0*", "metadata?", "manifest", ".probe", "starts"]):
            for host in hosts.nodes:
                remove(host, *patterns)
            hosts.wait_for_check()
        hosts[3].kill()
        hosts.launch(hosts[1], hosts[2])
        hosts.verify()
        hosts.write()


@pytest.mark.parametrize("harm", ["cut", "deleted"])
def test_a_node_that_cannot_store_its_state_again_serves_only_reads_and_backups(tmp_path, preload, harm):
    with Hosts(tmp_path, 1) as hosts:
        begin(hosts, preload)
        fault, segment = fail(hosts[1], "write tmp-*", errno.ENOSPC), hosts[1].dir / "open-1"
        os.truncate(segment, 0) if harm == "cut" else segment.unlink()
        with pytest.raises(libdqlitepy.Error):
            hosts.write()
        hosts.fails("Do not stop")
        with pytest.raises(libdqlitepy.Error, match="Do not stop"):
            hosts.write()
        hosts.verify()
        ok("backup", hosts.list, tmp_path / "store")
        fault.unlink()
        hosts[1].wait_for_log("stored its databases again")
        hosts.write()
        hosts.launch()
        hosts.verify()


def test_the_check_advises_a_backup_of_a_node_whose_directory_was_emptied(tmp_path):
    with Hosts(tmp_path, 1) as hosts:
        begin(hosts)
        remove(hosts[1], "*")
        hosts.fails(f"`dqlitepy backup {hosts.list} STORE`")
        ok("backup", hosts.list, tmp_path / "store")


@pytest.mark.long
def test_a_follower_without_its_log_acknowledges_nothing(tmp_path, preload):
    with Hosts(tmp_path, 2, voters=2) as hosts:
        begin(hosts, preload)
        follower = next(host for host in hosts.nodes if host.address != status(hosts)["leader"])
        fault = fail(follower, "write tmp-*", errno.ENOSPC)
        remove(follower, "open-*")
        hosts.fails(follower.address, "Do not stop")
        with pytest.raises(libdqlitepy.Error):
            hosts.write(timeout=1)
        fault.unlink()
        follower.wait_for_log("stored its databases again")
        hosts.write()
        hosts.launch()
        hosts.verify()


def test_only_the_check_tests_an_idle_disk(tmp_path, preload):
    with Hosts(tmp_path, 1) as hosts, closing(libdqlitepy.Client(hosts.addresses)) as client:
        begin(hosts, preload)
        # A file without a name appears as "#INODE", or has had a name that begins with a dot.
        fault = fail(hosts[1], "sync [#.]?*", errno.EUCLEAN)
        hosts.fails("writing a test file", os.strerror(errno.EUCLEAN))
        wait_until(lambda: client.status(hosts.list)["setup"]["checked_ms_ago"] is not None)
        assert client.status(hosts.list)["setup"]["problem"] is None
        fault.unlink()
        ok("status", "--check", hosts.list)


def test_a_shortened_page_file_is_a_fault(tmp_path):
    with Hosts(tmp_path, 1, snapshot_params="4,4,static") as hosts:
        begin(hosts)
        wait_until(lambda: list(hosts[1].dir.glob("snapshot-*[0-9]")))
        os.truncate(hosts[1].dir / "pages", 4096)
        hosts.fails("pages is missing or cut off")
        with closing(hosts.connect("other.db")) as other:
            for number in range(20):
                other.execute(f"CREATE TABLE t{number} AS SELECT randomblob(20000)")
        wait_until(lambda: (hosts[1].dir / "pages").stat().st_size > 100_000)
        hosts.fails("pages is missing or cut off")


@pytest.mark.needs("root")
def test_a_file_of_another_user_is_a_fault_only_if_it_is_the_nodes(tmp_path):
    with Hosts(tmp_path, 1, UNPRIVILEGED, packed_log="yes") as hosts:
        begin(hosts)
        (hosts[1].dir / "notes.txt").touch(mode=0)
        for pattern in ("metadata1", "0*", "open-1", "cluster-id"):
            os.chown(file := next(hosts[1].dir.glob(pattern)), 65533, 65533)
            hosts.fails(str(file), "Permission denied")
            os.chown(file, 0, 0)
            ok("status", "--check", hosts.list)
        (hosts[1].dir / "open-0").chmod(0o600)
        hosts.fails("open-0", "Permission denied")


@pytest.mark.needs("mounts")
def test_tmpfs_is_a_warning_and_a_read_only_disk_a_fault(tmp_path, monkeypatch):
    monkeypatch.setattr("support.program.own_warnings", list)
    (disk := tmp_path / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "none", disk], check=True)
    with Hosts(tmp_path, 1) as hosts:
        hosts[1].dir = disk / "data"
        begin(hosts)
        assert f"Warning: the data of {hosts.list} is on tmpfs" in hosts.check().stderr
        subprocess.run(["mount", "-o", "bind,ro", disk, disk], check=True)
        hosts.fails("Read-only file system")
        done = run("doctor", hosts[1].dir)
        assert done.returncode == 1 and "Read-only file system" in done.stdout, done.stdout


def test_the_settings_of_embedded_nodes_are_compared(tmp_path):
    with Hosts(tmp_path, 3) as hosts:
        hosts[3].settings = {"voters": 1, "standbys": 0}
        hosts.launch()
        wait_until(lambda: f"Fault: the setting voters differs: 1 on {hosts[3].address}" in hosts.check().stderr, 30)
        hosts.fails("Fault: the setting standbys differs")
        hosts[3].kill()
        hosts[3].serve(None, "--storage", "file", "--sticky-leader")
        hosts.wait_for_check()
        [warning] = status(hosts)["warnings"]
        assert "sticky-leader differs" in warning


@pytest.mark.parametrize(("lower", "higher"), [("readers", "clients"), ("clients", "admins")])
def test_an_authority_in_two_pools_is_a_fault_and_gains_no_rights(tmp_path, lower, higher):
    with Cluster(tmp_path, 1, node=Server) as cluster:
        host, name = cluster[1], support.host_and_port(cluster.list)[0]
        ok("certs", tmp_path / "certs", name, "--reader=reports", "--client=app")
        shutil.copytree(tmp_path / "certs" / name, host.dir, dirs_exist_ok=True)
        host.serve()
        host.wait_for_log(" serves ")
        low, high = host.dir / f"{lower}.crt", host.dir / f"{higher}.crt"
        authority = low.read_text()
        for file, content, fault in [
            (high, authority, f"in the pools of both the {lower}"),
            (low, "", f"former {lower} would become"),
            # This is how an operator promotes them on purpose.
            (high, "", ""),
            (high, authority, ""),
        ]:
            file.write_text(content)
            done = run("status", "--check", host.dir)
            assert done.returncode == bool(fault) and fault in done.stderr, done.stderr


@pytest.mark.parametrize("checks", [8, pytest.param(300, marks=pytest.mark.long)])
@also_mixed
@pytest.mark.long
def test_a_healthy_cluster_under_load_always_passes(tmp_path, checks, earlier):
    with Hosts(tmp_path, 3, snapshot_params="8,200,static") as hosts, ThreadPoolExecutor() as pool:
        hosts[2].settings["storage"] = "memory"
        if earlier:
            hosts[3].variables |= {"DQLITEPY_LIBRARY": earlier, "PYTHONPATH": str(Path(earlier).with_name("python"))}
        begin(hosts)
        ended = threading.Event()

        def load():
            while not ended.is_set():
                hosts.write(20, size=100)

        writing = pool.submit(load)
        try:
            for _ in range(checks):
                ok("status", "--check", hosts.list)
        finally:
            ended.set()
        writing.result()
        assert all("Do not stop" not in host.log() and "written again" not in host.log() for host in hosts.nodes)
