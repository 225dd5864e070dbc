"""The cluster of dqlitepy's guide: nodes that were started alone, each by a program of its own, and Client.add."""

import pytest
import support
from dqlitepy import Client, DqliteError
from support import wire

ALONE = """
import sys
from dqlitepy import Node
node = Node(sys.argv[1], sys.argv[2], node_id=int(sys.argv[3]), cluster=sys.argv[4:] or None)
node.start()
print("started", flush=True)
for line in sys.stdin:
    node.open_db("test.db")
    print(node.exec(line) if line.startswith("CREATE") else node.query(line), flush=True)
"""


@pytest.fixture
def program(tmp_path):
    """Starts a program with a node; it ends with the test."""
    started = []

    def start(number, *cluster, address=None):
        address = address or support.free_address()
        started.append(support.python(ALONE, address, tmp_path / str(number), number, *cluster))
        assert started[-1].stdout.readline() == "started\n"
        return started[-1], address

    yield start
    for process in started:
        process.kill()
        process.communicate()


def ask(process, line):
    process.stdin.write(line + "\n")
    process.stdin.flush()
    return process.stdout.readline()


def test_three_programs(node, program):
    node.exec("CREATE TABLE t (a)")
    node.exec("INSERT INTO t VALUES (1)")
    client = Client([node.address])
    for number in (2, 3):
        process, address = program(number)
        client.add(number, address)
        assert ask(process, "SELECT a FROM t") == "[{'a': 1}]\n"
    assert [member.role for member in client.cluster()] == [0, 0, 0]


def test_a_client_that_does_not_ask_the_node(node, program, tmp_path):
    """go-dqlite's clients tell only the leader. The node may belong to another project, so it joins only with a list."""
    process, address = program(2)
    with wire.Wire(node.address) as go:
        go.call(wire.ADD, wire.word(2) + wire.text(address), wire.EMPTY)
    refusal = tmp_path / "2/replaced"
    support.wait_until(refusal.exists, 60)
    assert "start it with the setting `cluster`" in refusal.read_text()
    process.kill()
    process.wait()
    refusal.parent.rename(tmp_path / "renamed")
    process, _ = program(2, node.address, address=address)
    assert [member.role for member in Client([node.address]).cluster()] == [0, 0]
    node.exec("CREATE TABLE t (a)")
    assert ask(process, "SELECT count(*) AS n FROM t") == "[{'n': 0}]\n"


def test_another_id_than_the_node_has(node, program):
    _, address = program(2)
    with pytest.raises(DqliteError, match="has the id 2; add it with that id"):
        Client([node.address]).add(3, address)


def test_one_that_holds_data(node, program):
    process, address = program(2)
    ask(process, "CREATE TABLE precious (a)")
    with pytest.raises(DqliteError, match=r"holds data.*cluster="):
        Client([node.address]).add(2, address)
    assert ask(process, "SELECT count(*) AS n FROM precious") == "[{'n': 0}]\n"
