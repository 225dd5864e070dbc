"""Views that depend on the connection, read while another thread keeps the handle's connection busy."""

import threading

import libdqlitepy
import pytest
import support

SLOW = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300000) SELECT max(i) AS x FROM n"


@pytest.fixture
def node(tmp_path):
    """Unlike dqlitepy's, it lets several threads call the library at the same time."""
    with libdqlitepy.Node(support.free_address(), tmp_path) as node:
        node.open_db("test.db")
        yield node


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        ("SELECT last_insert_rowid() AS x", 7),
        ("SELECT changes() AS x", 2),
        ("SELECT c AS x FROM inner_view", 2),
        ("SELECT count(*) AS x FROM t", 2),
    ],
)
def test_while_another_thread_reads(node, view, expected):
    node.exec(f"""
        CREATE TABLE t(id INTEGER PRIMARY KEY);
        CREATE VIEW inner_view AS SELECT changes() AS c; CREATE VIEW v AS {view};
    """)
    node.exec("INSERT INTO t VALUES (6), (7)")
    assert node.query("SELECT x FROM v") == [{"x": expected}]
    answers = []

    def has_read_meanwhile():
        """False if the other thread ends before this one runs again."""
        before = len(answers)
        other = threading.Thread(target=node.query, args=(SLOW,))
        other.start()
        while other.is_alive():
            answers.append(node.query("SELECT x FROM v"))
        return len(answers) > before

    for _ in range(3):
        support.wait_until(has_read_meanwhile)
    assert all(answer == [{"x": expected}] for answer in answers), answers
