"""A node that restarts inside its process returns the memory of its earlier runs."""

import pytest
import support

# Small blocks that outlive a run keep glibc from shrinking a heap. With one heap, the host's own blocks are sure to do that.
HOST = """
import sys
import support
from support.memory import memory_bytes
kept = []
for run in range(3):
    node = support.running_node(sys.argv[1], sys.argv[2])
    node.exec("CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, b)")
    for _ in range(150 if run else 0):
        node.exec("REPLACE INTO t VALUES (1, randomblob(100000))")
        kept.append(bytes(2000))
    support.end(node)
    print(memory_bytes("RssAnon"))
"""


@pytest.mark.parametrize("storage", ["memory", "file"])
def test_a_stopped_node_returns_the_memory_of_its_log(tmp_path, address, storage):
    variables = {"DQLITEPY_STORAGE": storage, "MALLOC_ARENA_MAX": "1"}
    code, out, err = support.run_python(HOST, address, tmp_path / "node", seconds=120, variables=variables)
    assert code == 0, err
    empty, *later = map(int, out.split())
    assert max(later) - empty < 10e6, "the log had 30 MB"
