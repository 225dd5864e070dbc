"""docs/using/bindings.md: its examples, the declarations for FFI parsers, errors on other threads, and exact JSON."""

import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import cffi
import libdqlitepy
import pytest
import support
from support import LIBRARY, ROOT
from support.tools import RECIPES, need

DECLARATIONS = ROOT / "include/dqlitepy_ffi.h"
EXAMPLES = ROOT / "examples/bindings"
JNA = Path("/usr/share/java/jna.jar")
ENVIRONMENT = {**os.environ, "NODE_PATH": str(ROOT / "build/recipes/koffi/node_modules")}

# The examples' program, with unmodified dqlitepy.
DQLITEPY = """
import sys
from dqlitepy import Node, dbapi
with Node(sys.argv[2], sys.argv[1], cluster=sys.argv[3].split(",")) as node:
    cursor = dbapi.connect(node, "notes.db").cursor()
    cursor.execute("CREATE TABLE IF NOT EXISTS note (text)")
    print("ok")
    for line in map(str.strip, sys.stdin):
        if line == "list":
            for (text,) in cursor.execute("SELECT text FROM note ORDER BY rowid"):
                print(text)
        else:
            cursor.execute("INSERT INTO note VALUES (?)", [line])
        print("ok")
"""
PROGRAMS = {
    "dqlitepy": [sys.executable, "-Xutf8", "-uc", DQLITEPY],
    "luajit": ["luajit", EXAMPLES / "notes.lua"],
    "ruby-fiddle": ["ruby", EXAMPLES / "notes.rb"],
    "koffi": ["node", EXAMPLES / "notes.js"],
}


def build_go(folder):
    variables = {"GOCACHE": RECIPES / "go", "CGO_ENABLED": "1"}
    subprocess.run(["go", "build", "-o", folder / "notes", "notes.go"], cwd=EXAMPLES, env=os.environ | variables, check=True)
    return [folder / "notes"]


def build_java(folder):
    subprocess.run(["javac", "-cp", JNA, "-d", folder, EXAMPLES / "Notes.java"], check=True)
    # Only Debian's own Java looks for JNA's native part in Debian's folder.
    native = ":".join(map(str, Path("/usr/lib").glob("*/jni")))
    return ["java", f"-Djava.library.path={native}", "-cp", f"{folder}:{JNA}", "Notes"]


@pytest.fixture(
    params=[
        "dqlitepy",
        *(pytest.param(tool, marks=pytest.mark.needs(tool)) for tool in ("luajit", "ruby-fiddle", "koffi")),
        pytest.param(build_go, id="go", marks=pytest.mark.needs("go")),
        pytest.param(build_java, id="java", marks=pytest.mark.needs("java", "javac", JNA)),
    ]
)
def program(request, tmp_path):
    return request.param(tmp_path) if callable(request.param) else PROGRAMS[request.param]


def answer(member):
    lines = []
    while (line := member.stdout.readline()) != "ok\n":
        assert line, "the member has ended"
        lines.append(line.rstrip("\n"))
    return lines


def ask(member, line):
    print(line, file=member.stdin, flush=True)
    return answer(member)


def test_three_members_lose_their_leader_and_no_row(program, tmp_path):
    addresses, members, notes = [support.free_address() for _ in range(3)], {}, []

    def write():
        for member in [*members.values()] * 5:
            notes.append(f"why? it's größer {len(notes)}")
            assert ask(member, notes[-1]) == []

    with ExitStack() as stack, libdqlitepy.Client(addresses) as client:
        for at, address in enumerate(addresses):
            command = [*program, tmp_path / str(at), address, ",".join(addresses)]
            member = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8", env=ENVIRONMENT)
            members[address] = stack.enter_context(member)
            stack.callback(member.kill)
            answer(member)
        support.wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3)
        write()
        leader = client.leader()
        killed = members.pop(leader)
        killed.kill()
        killed.wait()
        write()
        assert [ask(member, "list") for member in members.values()] == [notes] * 2
        survivor = next(iter(members.values()))
        if program == PROGRAMS["koffi"]:
            ask(survivor, "remove nobody")
            ask(survivor, f"remove {leader}")
            assert {member.address for member in client.cluster()} == set(members)


def test_a_failed_start_says_why_and_the_next_one_ends_cleanly(program, address, tmp_path):
    def run():
        command = [*program, tmp_path / "node", address, address]
        return subprocess.run(command, input="a\nlist\n", capture_output=True, text=True, env=ENVIRONMENT, check=False)

    with socket.create_server(support.host_and_port(address)):
        result = run()
    assert result.returncode == 1 and "in use" in result.stderr
    result = run()
    assert (result.returncode, result.stdout, result.stderr) == (0, "ok\nok\na\nok\n", "")


def run_nodejs(address, folder, lines):
    command = [*PROGRAMS["koffi"], folder, address, address]
    return subprocess.run(command, input=lines, capture_output=True, text=True, env=ENVIRONMENT, check=False)


@pytest.mark.needs("koffi")
def test_nodejs_commits_more_concurrent_transactions_than_it_has_threads(address, tmp_path):
    words = ["", *(letter * 20_000 for letter in "abcdefghijk")]  # their rows need several responses
    result = run_nodejs(address, tmp_path, f"each {' '.join(words)}\nlist\n")
    assert (result.returncode, result.stderr) == (0, "")
    assert sorted(result.stdout.splitlines()) == [*words, "ok", "ok", "ok"]


@pytest.mark.needs("koffi")
def test_nodejs_reports_the_error_of_a_queued_request(address, tmp_path):
    with libdqlitepy.Node(address, tmp_path) as node, closing(libdqlitepy.connect(node, "notes.db")) as connection, connection:
        connection.execute("CREATE TABLE note (text UNIQUE)")
    result = run_nodejs(address, tmp_path, "each a a\n")
    assert result.returncode == 1 and "code 1019" in result.stderr and "UNIQUE" in result.stderr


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
