"""doctor reports damage exactly if a start fails or sets files aside, and after its advice the node starts.

DOCTOR_ROUNDS=N adds N rounds in which several files are damaged at once.
"""

from __future__ import annotations

import ctypes
import json
import os
import random
import re
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import pytest
from support import LIBRARY, PROGRAM, free_address, wait_until
from support.damage import KINDS, in_order, is_recorded, put, remove_evidence, unrecord_last_write
from support.program import all_vote, run, servers
from support.seeds import chosen_seed

ROWS = 40


def write(directory: Path, address: str, compression: int, size: int) -> None:
    """Runs a node, and ends as kill -9 does when there are two snapshots, closed segments and an open one with entries."""
    library = ctypes.CDLL(str(LIBRARY))
    node = ctypes.c_uint64()
    assert library.dqlitepy_node_create(ctypes.c_uint64(7), address.encode(), bytes(directory), ctypes.byref(node)) == 0
    assert library.dqlitepy_node_set_snapshot_params(node, 16, 16, 0) == 0
    assert library.dqlitepy_node_set_snapshot_compression(node, compression) == 0
    assert library.dqlitepy_node_start(node) == 0
    insert = f"INSERT INTO t VALUES (randomblob({size}));"
    assert run("--create", address, "app.db", "CREATE TABLE t (a)").returncode == 0
    for snapshots, rows in ((1, 16), (2, 16), (2, ROWS - 32)):
        assert run(address, "app.db", insert * rows).returncode == 0
        wait_for_snapshots(directory, address, snapshots)
    wait_until(lambda: is_recorded(directory), what="the manifest")
    os._exit(0)


def wait_for_snapshots(directory: Path, address: str, count: int) -> None:
    """A snapshot that is due while another is written begins only with the next write, which adds no row here."""
    began = time.monotonic()

    def are_there() -> bool:
        if (waited := int(time.monotonic() - began) // 5) > 0:
            run(address, "app.db", f"PRAGMA user_version = {waited}")
            time.sleep(1)
        return len(list(directory.glob("snapshot-*[0-9]"))) == count

    wait_until(are_there, 20, f"{count} snapshots")


@dataclass
class Node:
    directory: Path
    address: str

    def copy(self, place: Path) -> Node:
        # A name that the commands have to quote.
        target = place / "it's $HOME"
        shutil.rmtree(target, ignore_errors=True)
        return Node(shutil.copytree(self.directory, target), self.address)

    def files(self, pattern: str) -> list[Path]:
        return in_order(self.directory, pattern)

    def start(self, *options: str, memory: int | None = None, sql: str = "") -> tuple[str, int | None]:
        """Returns the log of a start, and the number of rows after `sql`; None if the start fails."""
        log = self.directory.with_name("log")
        # Each further arena of malloc would take 64 MB of the limit.
        limit = ["env", "MALLOC_ARENA_MAX=1", "prlimit", f"--as={memory}"] if memory else []
        aside = self.files("corrupt-*")
        with log.open("wb") as output:
            process = subprocess.Popen([*limit, PROGRAM, "serve", self.directory, *options], stderr=output)
        try:
            said = lambda: log.read_text(errors="replace")  # noqa: E731
            wait_until(lambda: process.poll() is not None or " serves " in said(), 120, "the end of the start")
            assert process.poll() in (None, 1), said()
            if process.poll() is None and self.files("corrupt-*") != aside:
                wait_until(lambda: "are damaged" in said(), what=said)  # another thread writes the node's log
            if process.poll() or memory:
                return said(), None if process.poll() else 0
            # The directory supplies a certificate, but also cluster.yaml, which may be damaged until the node has written it.
            target = self.directory if self.files("cluster.crt") else self.address
            return said(), int(run(target, "app.db", f"{sql}SELECT count(*) FROM t").stdout or 0)
        finally:
            process.kill()
            process.wait()


def written(place: Path, compression: int = 1, size: int = 1000) -> Node:
    node = Node(place / "node", free_address())
    subprocess.run([sys.executable, __file__, node.directory, node.address, str(compression), str(size)], check=True)
    for unused in node.files("open-*")[2:]:
        unused.unlink()
    # As after a second election.
    vote = (node.directory / "metadata1").read_bytes()
    (node.directory / "metadata2").write_bytes(vote[:8] + struct.pack("<Q", 2) + vote[16:])
    return node


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Node:
    return written(tmp_path_factory.mktemp("whole"))


def follow(report: str) -> None:
    """Runs the commands as they are printed."""
    for line in report.partition("Commands, ")[2].splitlines()[1:]:
        subprocess.run(["sh", "-c", line], check=True, timeout=60)


def compare(node: Node, place: Path) -> str:
    """Compares the verdict with the start of a copy, follows the advice, and returns the report."""
    before = {path.name: path.stat().st_mtime_ns for path in node.directory.iterdir()}
    verdict = run("doctor", node.directory)
    report = verdict.stdout
    assert verdict.stderr == ""
    assert {path.name: path.stat().st_mtime_ns for path in node.directory.iterdir()} == before
    said, rows = node.copy(place / "trial").start()
    assert (verdict.returncode == 1) == (rows is None or "are damaged" in said), report + said
    if verdict.returncode == 1:
        follow(report)
        options = re.search(r"start the node with (--address \S+ --id \d+)", report)
        said, repaired = node.start(*(options[1].split() if options else []))
        assert repaired is not None, report + said
        assert "are damaged" not in said, report + said
        assert repaired >= (rows or 0), report
        if "up to" not in report.partition("What to do")[2] and not options:
            assert repaired >= ROWS, report
        assert run("doctor", node.directory).returncode == 0
    return report


FILES = {
    "first segment": ("0*", 0),
    "last segment": ("0*", -1),
    "open segment": ("open-*", 0),
    "older snapshot": ("snapshot-*[0-9]", 0),
    "snapshot": ("snapshot-*[0-9]", -1),
    "older meta": ("*.meta", 0),
    "meta": ("*.meta", -1),
    "manifest": ("manifest", 0),
    "vote": ("metadata2", 0),
    "info": ("info.yaml", 0),
    "cluster": ("cluster.yaml", 0),
}


def damage(path: Path, kind: str, rng: random.Random) -> None:
    put(path, KINDS[kind](path.read_bytes(), rng))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("file", FILES)
@pytest.mark.long
def test_one_damaged_file(whole: Node, tmp_path: Path, file: str, kind: str) -> None:
    node, (pattern, index) = whole.copy(tmp_path), FILES[file]
    damage(node.files(pattern)[index], kind, random.Random(chosen_seed(file + kind)))
    compare(node, tmp_path)


@pytest.mark.parametrize("seed", range(4 + int(os.environ.get("DOCTOR_ROUNDS", "0"))))
def test_several_damaged_files(whole: Node, tmp_path: Path, seed: int) -> None:
    node, rng = whole.copy(tmp_path), random.Random(chosen_seed(seed))
    paths = sorted({node.files(pattern)[index] for pattern, index in FILES.values()})
    for path in rng.sample(paths, 3):
        damage(path, rng.choice(list(KINDS)), rng)
    compare(node, tmp_path)


def test_a_damaged_manifest_allows_no_assurance(whole: Node, tmp_path: Path) -> None:
    node = whole.copy(tmp_path)
    node.files("open-*")[0].unlink()
    node.files("0*")[-1].write_bytes(b"")
    (node.directory / "manifest").write_bytes(b"?" * 1024)
    assert "nothing is lost" not in run("doctor", node.directory).stdout


def test_a_missing_manifest_is_reported(whole: Node, tmp_path: Path) -> None:
    node = whole.copy(tmp_path)
    node.files("open-*")[0].unlink()
    (node.directory / "manifest").unlink()
    assert "No problems found" not in run("doctor", node.directory).stdout


@pytest.mark.parametrize("patterns", ["*.meta", "snapshot-*", "metadata?", "0* open-* snapshot-* cluster.yaml"])
def test_a_copy_that_left_files_out(whole: Node, tmp_path: Path, patterns: str) -> None:
    node = whole.copy(tmp_path)
    for pattern in patterns.split():
        for path in node.files(pattern):
            path.unlink()
    compare(node, tmp_path)


def restarted(whole: Node, place: Path) -> Node:
    """Returns a copy that has started once more, so that its open segment follows a finished one behind the snapshot."""
    node = whole.copy(place)
    assert node.start(sql="INSERT INTO t VALUES (1);")[1] == ROWS + 1
    assert int(node.files("0*")[-1].name[:16]) > int(node.files("*.meta")[-1].name.split("-")[2])
    return node


def test_a_missing_segment_behind_the_snapshot(whole: Node, tmp_path: Path) -> None:
    node = restarted(whole, tmp_path)
    missing = node.files("0*")[-1]
    missing.unlink()
    report = compare(node, tmp_path)
    assert f"entries {int(missing.name[:16])} to {int(missing.name[17:])} are missing" in report
    assert "later writes are lost" in report


def test_a_segment_under_both_of_its_names(whole: Node, tmp_path: Path) -> None:
    node = restarted(whole, tmp_path)
    shutil.copy(whole.files("open-*")[0], node.directory / "open-99")
    report = compare(node, tmp_path)
    assert "Damage: open-99" in report and "nothing is lost" in report
    assert node.start()[1] == ROWS + 1


@pytest.mark.parametrize("restarts", [0, 1, 2])
def test_a_file_that_is_put_back_after_further_writes(whole: Node, tmp_path: Path, restarts: int) -> None:
    """Both files hold acknowledged writes under the same indexes, so neither a start nor a command may choose."""
    node = restarted(whole, tmp_path)
    for _ in range(2):
        node.start(sql="INSERT INTO t VALUES (2);" * 3)
    node.start()
    old = node.files("0*")[-1]
    content = old.read_bytes()
    old.unlink()
    remove_evidence(node.directory)
    rows = node.start(sql="INSERT INTO t VALUES (3);")[1]
    for _ in range(restarts):
        rows = node.start(sql="INSERT INTO t VALUES (4);")[1]
    assert not old.exists()
    old.write_bytes(content)
    said, found = node.start()
    assert found is None and "different times" in said and "doctor" in said
    verdict = run("doctor", node.directory)
    assert verdict.returncode == 1 and "different writes" in verdict.stdout and "Commands" not in verdict.stdout
    old.unlink()
    assert node.start()[1] == rows


def test_a_snapshot_of_another_term_than_the_log(whole: Node, tmp_path: Path) -> None:
    node = whole.copy(tmp_path)
    own = node.files("snapshot-*[0-9]")[-1]
    other = shutil.copy(own, own.with_name("snapshot-9-" + own.name.split("-", 2)[2]))
    # The trailer names the term. go-dqlite writes none.
    Path(f"{other}.meta").write_bytes(Path(f"{own}.meta").read_bytes()[:-40])
    said, found = node.start()
    assert found is None and "contradicts the log" in said
    verdict = run("doctor", node.directory)
    assert verdict.returncode == 1 and "contradicts the log" in verdict.stdout and "Commands" not in verdict.stdout
    for path in node.files("snapshot-9-*"):
        path.unlink()
    assert node.start()[1] == ROWS


def test_what_a_crash_leaves_is_no_damage(whole: Node, tmp_path: Path) -> None:
    node = whole.copy(tmp_path)
    # A write that was cut off, and a truncation that has written the shorter segment only.
    unrecord_last_write(node.directory)
    segment = node.files("open-*")[0]
    data = segment.read_bytes()
    segment.write_bytes(data[: (len(data.rstrip(b"\0")) - 1) // 512 * 512].ljust(len(data), b"\0"))
    last = node.files("0*")[-1]
    shutil.copy(last, last.with_name(f"{last.name[:16]}-{int(last.name[17:]) - 1:016}"))
    assert "No problems found" in compare(node, tmp_path)
    # A first write of which only a later block has reached the disk.
    node = whole.copy(tmp_path)
    (node.directory / "open-99").write_bytes((bytes(4096) + b"x" * 4096).ljust(len(data), b"\0"))
    assert "No problems found" in compare(node, tmp_path)


def test_a_snapshot_without_compression_that_is_cut_off(tmp_path: Path) -> None:
    node = written(tmp_path, compression=0)
    snapshot = node.files("snapshot-*[0-9]")[-1]
    os.truncate(snapshot, snapshot.stat().st_size // 2)
    assert f"Damage: {snapshot.name}" in compare(node, tmp_path)


def test_a_lone_node_keeps_what_precedes_the_damage(tmp_path: Path) -> None:
    """Without a snapshot, and with another closed segment behind the damaged one, which no start gets past."""
    cluster = servers(tmp_path, 1)
    try:
        run("--create", cluster.list, "app.db", "CREATE TABLE t (a)", "INSERT INTO t VALUES (1);" * ROWS)
        cluster[1].stop()
        cluster[1].serve()
        assert run(cluster.list, "app.db", "INSERT INTO t VALUES (1)").returncode == 0
        cluster[1].stop()
    finally:
        cluster.close()
    node = Node(cluster[1].dir, cluster.list)
    segment = max(node.files("0*"), key=lambda path: path.stat().st_size)
    os.truncate(segment, segment.stat().st_size // 2)
    assert "later writes are lost" in compare(node, tmp_path)
    assert 0 < (node.start()[1] or 0) < ROWS


@pytest.mark.parametrize("name", ["cluster.crt", "cluster.key", "clients.crt", "readers.crt"])
def test_a_broken_certificate(whole: Node, tmp_path: Path, name: str) -> None:
    node, certs = whole.copy(tmp_path), tmp_path / "certs"
    run("certs", certs, node.address, "--client", "app", "--reader", "reports")
    shutil.copytree(certs / node.address.partition(":")[0], node.directory, dirs_exist_ok=True)
    os.truncate(node.directory / name, 100)
    verdict = run("doctor", node.directory)
    assert verdict.returncode == 1
    assert f"Damage: {name}" in verdict.stdout
    assert "from the folder that dqlitepy certs wrote" in verdict.stdout
    misleading = shutil.copytree(node.directory, tmp_path / "before-admins.crt")
    assert f"Damage: {name}" in run("doctor", misleading).stdout
    assert node.start()[1] is None
    shutil.copytree(certs / node.address.partition(":")[0], node.directory, dirs_exist_ok=True)
    assert "No problems found" in compare(node, tmp_path)


def test_a_refused_start_quotes_the_path_for_the_doctor(whole: Node, tmp_path: Path) -> None:
    directory = shutil.copytree(whole.directory, tmp_path / "Ann's data")
    for file in [*directory.glob("snapshot-*"), *directory.glob("0*")]:
        os.truncate(file, 10)
    hint = run("serve", directory).stderr.split("` says what to do")[0].rpartition("`")[2]
    assert shlex.split(hint) == ["dqlitepy", "doctor", str(directory)]


def test_a_member_joins_anew(tmp_path: Path) -> None:
    """The first member, whose damage hides that there are others."""
    cluster = servers(tmp_path, 3)
    try:
        run("--create", cluster.list, "app.db", "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
        noted = cluster[1].dir / "cluster.yaml"
        wait_until(lambda: noted.read_text().count("Role: 0") == 3, what="three voters in cluster.yaml")
        cluster[1].stop(signal.SIGKILL)
        node = Node(cluster[1].dir, cluster.addresses[0])
        me = json.loads(run("doctor", "--json", node.directory).stdout)["node"]
        for path in node.files("info.yaml*"):
            path.unlink()
        for segment in node.files("open-*"):
            os.truncate(segment, 100)
        lines = re.search(f'"(ID: {me["id"]})" and "(.*?)"', run("doctor", node.directory).stdout)
        assert lines
        (node.directory / "info.yaml").write_text("\n".join(lines.groups()))
        report = run("doctor", node.directory).stdout
        listed = re.search(r"While the other members have a leader.* --cluster (\S+)\. ", report)
        assert listed, report
        cluster.leader()
        follow(report)
        cluster[1].serve(listed[1])
        wait_until(lambda: all_vote(cluster), 120, "a cluster in which all vote")
        assert run("doctor", node.directory).returncode == 0
        assert run(node.address, "app.db", "SELECT a FROM t").stdout == "1\n"
    finally:
        cluster.close()


def test_the_advice_recovers_a_damaged_last_member(tmp_path: Path) -> None:
    cluster = servers(tmp_path, 3)
    try:
        leader, other = cluster.leader(), cluster.followers()[0]
        rows = "".join(f"INSERT INTO t VALUES ('row {n}');" for n in range(6))
        assert run("--create", cluster.list, "app.db", f"CREATE TABLE t (a); {rows}").returncode == 0
        wait_until(lambda: is_recorded(leader.dir), what="the manifest")
        for member in cluster.nodes:
            member.stop(signal.SIGKILL)
        for segment in leader.dir.glob("open-*"):
            segment.write_bytes(segment.read_bytes().replace(b"row 3", b"row x", 1))
        assert "start the node once" in run("doctor", leader.dir).stdout
        assert "start its node once" in run("recover", "--yes", leader.dir).stderr
        assert "may wait for the lost members" in run("recover", "--yes", leader.dir, other.dir).stderr
        leader.serve()
        leader.wait_for_log("started in")
        leader.stop()
        assert "The recovery loses every entry after" in run("recover", "--yes", leader.dir).stdout
        leader.serve("")
        assert run(leader.address, "app.db", "SELECT a FROM t").stdout == "row 0\nrow 1\nrow 2\n"
    finally:
        cluster.close()


@pytest.mark.long
def test_too_little_memory_is_not_called_damage(tmp_path: Path) -> None:
    node = written(tmp_path, size=1 << 20)
    refusals = []
    for megabytes in range(64, 4096, 20):
        said, rows = node.start("--address", node.address, memory=megabytes << 20)
        assert not re.search("damage|corrupt|malformed|joins anew", said), said
        if rows is not None:
            break
        refusals.append(said)
    assert any("too little memory" in said for said in refusals), refusals
    assert not node.files("corrupt-*")
    assert node.start()[1] == ROWS


if __name__ == "__main__":
    write(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
