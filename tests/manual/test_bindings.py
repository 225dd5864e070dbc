"""docs/using/bindings.md: the declarations for FFI parsers, errors on other threads, and exact JSON."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import cffi
import pytest
from support import LIBRARY, ROOT
from support.tools import need

DECLARATIONS = ROOT / "include/dqlitepy_ffi.h"


def test_php_takes_the_declarations():
    need("php")
    code = "$c = FFI::cdef(file_get_contents($argv[1]), $argv[2]); echo $c->DQLITEPY_SQL, ' ', $c->dqlitepy_node_start(99);"
    assert subprocess.check_output(["php", "-r", code, DECLARATIONS, LIBRARY]) == b"1000 3"


class Library:
    """The library as cffi binds it, without the prefix of its names."""

    def __init__(self):
        self.ffi = cffi.FFI()
        self.ffi.cdef(DECLARATIONS.read_text())
        self.lib = self.ffi.dlopen(str(LIBRARY))

    def __getattr__(self, name):
        return getattr(self.lib, f"dqlitepy_{name}")

    def take(self, text):
        return self.ffi.string(self.ffi.gc(text, self.free)).decode() if text else None

    def text(self, function, *arguments):
        out = self.ffi.new("char **")
        assert function(*arguments, out) == 0
        return self.take(out[0])


@pytest.fixture(scope="module")
def c():
    return Library()


def test_nodes_and_clients_keep_their_own_errors(c, node):
    handle, null, out = node._handle, c.ffi.NULL, c.ffi.new("dqlitepy_handle *")
    assert c.client_create(node.address.encode(), out) == 0
    client = out[0]
    node.exec("CREATE TABLE t (a UNIQUE)")
    assert (c.node_last_error(handle), c.node_error_code(handle), c.client_last_error(client)) == (null, 0, null)
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(c.client_remove, client, 4711).result() == 3
        for function, arguments, codes, part in [
            (c.node_exec, (b"INSERT INTO t VALUES (1), (1)", null, null), (1019, 2067), "UNIQUE"),
            (c.node_query, (b"SELECT 1", null), (2, 0), "json_out"),
            (c.node_set_voters, (3,), (4, 0), "before start"),
            (c.session_open, (b"a/b", out), (2, 0), "a/b"),
        ]:
            assert pool.submit(function, handle, *arguments).result() == codes[0]
            node.query("SELECT 1")
            assert (c.node_error_code(handle), c.node_sqlite_code(handle)) == codes
            assert part in c.take(c.node_last_error(handle))
    assert c.client_error_code(client) == 3 and "4711" in c.take(c.client_last_error(client))
    assert (c.node_last_error(client), c.node_error_code(client)) == (null, 2)
    assert c.client_close(client) == 0
    assert c.client_last_error(client) == null


VALUES = {
    "NULL": None,
    "9007199254740991": 2**53 - 1,
    "9007199254740993": {"integer": "9007199254740993"},
    "-9223372036854775808": {"integer": "-9223372036854775808"},
    "0.1 + 0.2": 0.1 + 0.2,
    "-9e999": {"real": "-9e999"},
    "'\"\\😀\n'": '"\\😀\n',
    "x'89ff'": {"blob": "89ff"},
    "x''": {"blob": ""},
    "'a' || char(0)": {"blob": "6100"},
    "CAST(x'89ff' AS TEXT)": {"text": "89ff"},
}
# Each parses its input and writes it again.
PARSERS = {
    "node": ["node", "-p", "JSON.stringify(JSON.parse(fs.readFileSync(0)))"],
    "php": ["php", "-r", "echo json_encode(json_decode(stream_get_contents(STDIN)));"],
    "ruby-fiddle": ["ruby", "-Eutf-8", "-rjson", "-e", "puts JSON.generate(JSON.parse(STDIN.read))"],
}


@pytest.mark.parametrize("parser", PARSERS)
def test_every_parser_reads_the_exact_forms(c, node, parser):
    need(parser)
    rows = c.text(c.node_query_exact, node._handle, f"SELECT {', '.join(f'{sql} AS a' for sql in VALUES)}".encode())
    quoted = c.text(c.json_quote_integers, rb'{"id": 18446744073709551615, "1\"2\\": [-3, 1.5, 1e-2, "4", true]}')
    assert json.loads(subprocess.check_output(PARSERS[parser], input=f"[{rows}, {quoted}]".encode())) == [
        {"columns": ["a"] * len(VALUES), "rows": [list(VALUES.values())]},
        {"id": str(2**64 - 1), '1"2\\': ["-3", 1.5, 0.01, "4", True]},
    ]


def test_exact_results_of_any_length(c, node):
    def query(sql):
        return json.loads(c.text(c.node_query_exact, node._handle, sql.encode()))

    assert query("") == query("CREATE TABLE t (d DATE, b BOOLEAN)") == {"columns": [], "rows": []}
    assert query("SELECT * FROM t") == {"columns": ["d", "b"], "rows": []}
    node.exec("WITH n(i) AS (SELECT -1 UNION ALL SELECT i + 1 FROM n LIMIT 20001) INSERT INTO t SELECT '2024-01-02', i FROM n")
    assert query("SELECT * FROM t")["rows"] == [["2024-01-02", i] for i in range(-1, 20000)]
