"""After open() or register_vfs(), the library's warnings reach stderr until the program calls log_to."""

import pytest
from support import free_address, python, run_python, wait_until

import libdqlitepy as db

PRELUDE = """
import atexit, io, logging, os, sys
import libdqlitepy as db
logging.basicConfig(level=logging.DEBUG, stream=sys.stdout)

def start():
    return db.open("app.db", dir=sys.argv[2], address=sys.argv[1])

def cause_warning():
    with db.Node(sys.argv[3], sys.argv[2] + "-slow", slow_statement_ms=1) as node:
        rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200000)"
        db.connect(node).execute(rows + ' SELECT count(*) AS "a\\x1bb" FROM n').fetchall()
"""
# The program, and whether the warning reaches stderr and the handlers.
CASES = {
    "open": ("start(); sys.stderr = io.StringIO(); cause_warning()", True, False),
    "no open": ("cause_warning()", False, False),
    "register_vfs": ("db.register_vfs(); cause_warning()", True, False),
    "child of register_vfs": ("db.register_vfs(); os.wait() if os.fork() else cause_warning()", True, False),
    "log_to first": ("db.log_to(logging.getLogger()); start(); cause_warning()", False, True),
    "log_to later": ("start(); db.log_to(logging.getLogger()); cause_warning()", False, True),
    "dropped": ("db.log_to(None); start(); cause_warning()", False, False),
    "child": ("c = start(); os.wait() if os.fork() else (c.execute('SELECT 1'), cause_warning())", True, False),
}


@pytest.mark.parametrize("case", CASES)
def test_where_a_warning_goes(address, tmp_path, case):
    program, is_printed, is_logged = CASES[case]
    code, out, err = run_python(PRELUDE + program, address, tmp_path / "data", free_address())
    assert (code, "RECURSIVE" in err, "RECURSIVE" in out) == (0, is_printed, is_logged), err
    assert bool(out) == is_logged
    assert "\x1b" not in err


def test_a_file_with_the_number_of_a_closed_stderr_stays_intact(address, tmp_path):
    program = "start(); own = open(sys.argv[4], 'w'); os.dup2(own.fileno(), 2, inheritable=False); cause_warning()"
    code, _, _ = run_python(PRELUDE + program, address, tmp_path / "data", free_address(), tmp_path / "own")
    assert (code, (tmp_path / "own").read_text()) == (0, "")


def test_a_full_stderr_does_not_block_the_exit(address, tmp_path):
    fill = "import fcntl; os.dup2(os.pipe()[1], 2); os.write(2, bytes(fcntl.fcntl(2, fcntl.F_GETPIPE_SZ)))"
    program = f"{fill}; start(); cause_warning(); import signal; signal.alarm(30)"
    assert run_python(PRELUDE + program, address, tmp_path / "data", free_address())[0] == 0


def test_open_keeps_a_callback_of_the_c_api(address, tmp_path):
    own = "own = db.monitoring._Callback(print); db._library.lib.dqlitepy_set_log_callback(own, None)"
    _, out, err = run_python(f"{PRELUDE}{own}; start(); cause_warning()", address, tmp_path / "data", free_address())
    assert ("RECURSIVE" in out, err) == (True, "")


@pytest.mark.parametrize("imports", ["", "import libdqlitepy"], ids=["late import", "early import"])
def test_an_exit_function_opens(address, tmp_path, imports):
    program = """
import atexit, sys
@atexit.register
def last():
    import libdqlitepy
    print(libdqlitepy.open("app.db", dir=sys.argv[2], address=sys.argv[1]).execute("SELECT 1").fetchall())
"""
    assert run_python(program + imports, address, tmp_path) == (0, "[(1,)]\n", "")


HOST = """
import sys, libdqlitepy
db = libdqlitepy.open("app.db", dir=sys.argv[1], address=sys.argv[2], cluster=sys.argv[3])
with db.transaction() as tx:
    tx.executescript("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)")
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.long), 3])
def test_starts_and_orderly_restarts_print_nothing(tmp_path, size):
    members, hosts, printed = [free_address() for _ in range(size)], {}, []

    def start(addresses):
        hosts.update({it: python(HOST, tmp_path / it, it, ",".join(members)) for it in addresses})
        assert [hosts[it].stdout.readline() for it in addresses] == ["ready\n"] * len(addresses)
        with db.Client(members) as client:
            wait_until(lambda: size < 3 or [it.role for it in client.cluster()] == [db.VOTER] * size, 60)

    def stop(addresses):
        printed.extend(hosts[it].communicate(timeout=120)[1] for it in addresses)

    try:
        start(members)
        for addresses in [*([it] for it in members), members]:
            stop(addresses)
            start(addresses)
        stop(members)
    finally:
        for host in hosts.values():
            host.kill()
    assert "".join(printed) == ""
