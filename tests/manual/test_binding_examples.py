"""The programs of examples/bindings. Each answers a line of input with one line: "ok", all notes, or "failed: ..."."""

import functools
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import libdqlitepy
import pytest
from support import ROOT, free_address, host_and_port, wait_until
from support.sql_threads import LOOP
from support.tools import RECIPES

EXAMPLES, DRIVERS = ROOT / "examples/bindings", Path(__file__).parent / "bindings"
JNA = Path("/usr/share/java/jna.jar")
# The examples must use UTF-8 in any locale.
ENVIRONMENT = {**os.environ, "NODE_PATH": str(RECIPES / "koffi/node_modules"), "LC_ALL": "C"}
TOOLS = {
    "notes.lua": ["luajit"],
    "notes.rb": ["ruby-fiddle"],
    "Notes.java": ["java", "javac", JNA],
}
each_example = pytest.mark.parametrize("example", [pytest.param(name, marks=pytest.mark.needs(*TOOLS[name])) for name in TOOLS])


def build_java(folder, sources):
    subprocess.run(["javac", "-cp", JNA, "-d", folder, *sources], check=True)
    # Only Debian's own Java looks for JNA's native part in Debian's folder.
    native = ":".join(map(str, Path("/usr/lib").glob("*/jni")))
    return [
        "java",
        "-Xmx64m",
        "-XX:TieredStopAtLevel=1",
        f"-Djava.library.path={native}",
        "-cp",
        f"{folder}:{JNA}",
        sources[-1].stem,
    ]


@pytest.fixture(scope="session")
def command_of(tmp_path_factory):
    @functools.cache
    def command(example, *drivers):
        source = EXAMPLES / example
        if source.suffix == ".java":
            return build_java(tmp_path_factory.mktemp("example"), [source, *drivers])
        return [{".lua": "luajit", ".rb": "ruby"}[source.suffix], source]

    return command


@pytest.fixture
def start():
    def process(*command, **options):
        # A shell's background jobs ignore SIGINT, and Java keeps it so.
        command = ["env", "--default-signal=INT", *command]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        member = stack.enter_context(subprocess.Popen(command, bufsize=0, env=ENVIRONMENT, **pipes, **options))
        stack.callback(member.kill)
        return member

    with ExitStack() as stack:
        yield process


def uri(folder, address, *cluster):
    return f"file:notes.db?dir={folder}/{address}&address={address}&cluster={','.join(cluster) or address}&sticky_leader=yes"


def answer(member):
    """Returns None if the process has ended."""
    line = member.stdout.readline().decode()
    return line[:-1] if line.endswith("\n") else None


def ask(member, *lines):
    """Sends the lines, and returns the next answer."""
    with suppress(BrokenPipeError):
        member.stdin.write("".join(f"{line}\n" for line in lines).encode())
    return answer(member)


def run(*command, lines=""):
    return subprocess.run(command, input=lines, capture_output=True, encoding="utf-8", env=ENVIRONMENT, check=False)


def wait_for_voters(client, count):
    wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * count)


def lock_holders(client):
    return {session.pid for session in client.sessions().sessions if session.write_lock_ms is not None}


def transactions_in(listed, size):
    """Divides the notes into lines of `size` words, and sorts those."""
    words = listed.split()
    return sorted(" ".join(words[at : at + size]) for at in range(0, len(words), size))


def test_each_example_is_listed():
    assert {path.name for path in EXAMPLES.glob("[Nn]otes*.*")} == set(TOOLS)


@each_example
def test_transactions_outlive_a_killed_leader(example, command_of, start, tmp_path):
    addresses, size, is_done = [free_address() for _ in range(3)], 50, threading.Event()
    members = {address: start(*command_of(example), uri(tmp_path, address, *addresses)) for address in addresses}
    stored, failed = {address: [] for address in addresses}, {}
    assert [ask(member, "list") for member in members.values()] == [""] * 3

    def write(address):
        while not is_done.is_set():
            line = " ".join(f"größer?'{addresses.index(address)}.{len(stored[address])}.{at}" for at in range(size))
            if (reply := ask(members[address], line)) != "ok":
                failed[address] = line, reply
                return
            stored[address].append(line)

    def wait_for_commits(writers):
        before = {address: len(stored[address]) for address in writers}
        wait_until(lambda: all(address in failed or len(stored[address]) > count + 1 for address, count in before.items()))

    with libdqlitepy.Client(addresses) as client, ThreadPoolExecutor(3) as pool, ExitStack() as stack:
        stack.callback(is_done.set)
        wait_for_voters(client, 3)
        writers = pool.map(write, addresses)
        wait_for_commits(addresses)
        leader = client.leader()
        survivors = {members[address].pid: address for address in addresses if address != leader}
        wait_until(lambda: failed or survivors.keys() & lock_holders(client), what=client.sessions)
        members[leader].kill()
        wait_for_commits(addresses)
    list(writers)

    assert {address: reply for address, (_, reply) in failed.items()} == {leader: None}
    first, second = (ask(members[address], "list") for address in survivors.values())
    acknowledged = sum(stored.values(), [])
    assert first == second
    assert transactions_in(first, size) in (sorted(acknowledged), sorted([*acknowledged, failed[leader][0]]))


@each_example
def test_a_signal_hands_the_cluster_over(example, command_of, start, tmp_path):
    """One of two hosts can continue only if the other has stopped in order."""
    addresses = [free_address(), free_address()]
    members = {address: start(*command_of(example), uri(tmp_path, address, *addresses)) for address in addresses}
    assert [ask(member, "a") for member in members.values()] == ["ok"] * 2
    with libdqlitepy.Client(addresses) as client:
        wait_for_voters(client, 2)
        leader = members.pop(client.leader())
    (other,) = members.values()

    def stop(member, number):
        member.send_signal(number)
        assert member.wait() == (128 + number if example == "Notes.java" else 0)

    stop(leader, signal.SIGTERM)
    assert [ask(other, "b"), ask(other, "list")] == ["ok", "a a b"]
    stop(other, signal.SIGINT)


@each_example
def test_a_failed_start_says_why_and_the_next_one_ends_cleanly(example, command_of, address, tmp_path):
    command = [*command_of(example), uri(tmp_path, address)]
    with socket.create_server(host_and_port(address)):
        result = run(*command)
    assert result.returncode == 1 and "in use" in result.stderr
    result = run(*command, lines="a\n\nb")
    assert (result.returncode, result.stdout, result.stderr) == (0, "ok\n" * 3, "")


@each_example
def test_a_failed_transaction_says_why_and_leaves_nothing(example, command_of, start, address, tmp_path):
    owner = start(*command_of(example), uri(tmp_path, address))
    assert ask(owner, "a") == "ok"
    with closing(libdqlitepy.open("notes.db", cluster=[address])) as db, db.transaction() as tx:
        tx.execute("CREATE UNIQUE INDEX größe ON note (lower(text))")
        tx.execute("INSERT INTO note VALUES ('')")
    assert re.fullmatch("failed: code 1019: .*UNIQUE.*größe.*", ask(owner, "b a c"))
    # A second process shares the node, and finds the write lock free.
    assert run(*command_of(example), uri(tmp_path, address), lines="d\n").stdout == "ok\n"
    assert [ask(owner, "e"), ask(owner, "list")] == ["ok", "a  d e"]


@pytest.mark.needs(*TOOLS["Notes.java"])
@pytest.mark.long
def test_a_copy_handles_all_values_and_stores_no_half(command_of, start, address, tmp_path):
    assert answer(start(*command_of("Notes.java", DRIVERS / "Values.java"), uri(tmp_path, address))) == "ok"


def loop_wake_ups(process):
    for task in Path(f"/proc/{process.pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # other threads may end
            if (task / "comm").read_text() == f"{LOOP}\n":
                return int(re.search(r"^voluntary_ctxt_switches:\s*(\d+)", (task / "status").read_text(), re.MULTILINE)[1])
    raise AssertionError("the process runs no node")


@pytest.mark.needs(*TOOLS["Notes.java"])
@pytest.mark.long
def test_threads_write_under_constant_garbage_collection(command_of, start, address, tmp_path):
    dots, size, stored = tmp_path / "stderr", 200, []
    with dots.open("w") as stderr:
        leader = start(*command_of("Notes.java", DRIVERS / "Collecting.java"), uri(tmp_path, address), stderr=stderr)
    assert ask(leader, "list") == ""
    collections, wake_ups = dots.stat().st_size, loop_wake_ups(leader)

    def write():
        lines = [" ".join(f"{len(stored) + line}.{at}" for at in range(size)) for line in range(4)]
        assert [ask(leader, *lines), *(answer(leader) for _ in lines[1:])] == ["ok"] * 4, dots.read_text()
        stored.extend(lines)
        return len(stored) * size >= 10_000 and dots.stat().st_size >= collections + 50

    wait_until(write, 20)
    # Most statements have run on the threads that the collector manages.
    assert loop_wake_ups(leader) - wake_ups < len(stored) * size / 4
    assert transactions_in(ask(leader, "list"), size) == sorted(stored)
    leader.stdin.close()
    assert (leader.wait(), dots.read_text().strip(".")) == (0, "")


@pytest.mark.needs("ruby-fiddle")
def test_threads_of_ruby_take_turns(address, tmp_path):
    code = """
    load ARGV.pop
    db = Database.new(ARGV[0])
    %w[a b c d].map { |word| Thread.new { 5.times { answer(db, "#{word} " * 3) } } }.each(&:join)
    puts answer(db, "list")
    """
    result = run("ruby", "-e", code, uri(tmp_path, address), EXAMPLES / "notes.rb")
    assert (result.returncode, result.stderr) == (0, "")
    assert transactions_in(result.stdout, 3) == sorted(["a a a", "b b b", "c c c", "d d d"] * 5)


@pytest.mark.needs("koffi")
def test_nodejs_removes_a_member_on_its_pool_and_ends_its_log_callback(address, tmp_path):
    other, node_id = free_address(), 2**63 - 3
    with libdqlitepy.Node(address, tmp_path / "first"), libdqlitepy.Client([address]) as client:
        with libdqlitepy.Node(other, tmp_path / "other", node_id=node_id, cluster=[address]):
            result = run("node", DRIVERS / "remove.js", uri(tmp_path, free_address(), address) + "&shared=no", other)
            assert (result.returncode, result.stderr) == (0, "")
            assert other not in {member.address for member in client.cluster()}
    report = json.loads(result.stdout)
    assert report["code"] == 3 and str(node_id) in report["message"] and report["hasLogged"]


# A similar program with unmodified dqlitepy, which has no `open`.
DQLITEPY = """
import sys
from dqlitepy import Node, dbapi
with Node(sys.argv[2], sys.argv[1], cluster=sys.argv[3:]) as node:
    cursor = dbapi.connect(node, "notes.db").cursor()
    cursor.execute("CREATE TABLE IF NOT EXISTS note (text)")
    for line in map(str.strip, sys.stdin):
        if line == "list":
            print(*(text for (text,) in cursor.execute("SELECT text FROM note ORDER BY rowid")))
        else:
            cursor.execute("INSERT INTO note VALUES (?)", [line])
            print("ok")
"""


def test_dqlitepy_loses_its_leader_and_no_row(start, tmp_path):
    addresses, members, notes = [free_address() for _ in range(3)], {}, []

    def write():
        for member in [*members.values()] * 5:
            notes.append(f"why? it's größer {len(notes)}")
            assert ask(member, notes[-1]) == "ok"

    for address in addresses:
        members[address] = start(sys.executable, "-Xutf8", "-uc", DQLITEPY, tmp_path / address, address, *addresses)
    assert [ask(member, "list") for member in members.values()] == [""] * 3
    with libdqlitepy.Client(addresses) as client:
        wait_for_voters(client, 3)
        write()
        members.pop(client.leader()).kill()
    write()
    assert [ask(member, "list") for member in members.values()] == [" ".join(notes)] * 2


def test_dqlitepy_says_why_a_start_failed_and_ends_the_next_one_cleanly(address, tmp_path):
    command = [sys.executable, "-c", DQLITEPY, tmp_path, address, address]
    with socket.create_server(host_and_port(address)):
        result = run(*command)
    assert result.returncode == 1 and "in use" in result.stderr
    result = run(*command, lines="a\nlist\n")
    assert (result.returncode, result.stdout, result.stderr) == (0, "ok\na\n", "")
