"""The Go package, installed outside the checkout.

DQLITEPY_TEST_SEED changes the seeds of the comparison with go-sqlite3 and of the bank.
"""

import functools
import re
import signal
import subprocess
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from support import ROOT, free_address, go, wait_until
from support.ancestors import cluster_id, record_ancestor
from support.banks import Host, run_bank
from support.godqlite import Demo
from support.leased_service import check_service_outlives_leaders, host_uri
from support.lost_bases import check_repeats_after_lost_base
from support.projects import project
from support.seeds import chosen_seed
from support.waiting import NODE_TIMEOUT
from support.worker_reads import READS, serving_reads

# One worker compiles the package once.
pytestmark = [pytest.mark.needs("go", "pkg-config"), pytest.mark.xdist_group("go")]

MIGRATING = """package main

import ("context"; "database/sql"; "fmt"; "io"; "log"; "os"; "time"; "dqlitepy")

func main() {
    db, err := sql.Open("dqlitepy", os.Args[1])
    if err == nil { err = migrate(context.Background(), db, os.Args[2:]...) }
    if err != nil { log.Fatal(err) }
    fmt.Println("migrated")
    io.ReadAll(os.Stdin)
}
"""


def samples(page):
    return re.findall(r"```go\n(.*?)```", (ROOT / "docs/using" / page).read_text(), re.DOTALL)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("go")


@pytest.fixture(scope="module")
def run(folder):
    environment = go.install(folder)

    def run(*command, cwd=folder / "src/dqlitepy", **variables):
        result = subprocess.run(command, cwd=cwd, env=environment | variables, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    return run


@pytest.fixture(scope="module")
def program(folder, run):
    @functools.cache
    def build(name, source=None):
        if source:
            (folder / "src/dqlitepy/testdata" / name).mkdir()
            (folder / "src/dqlitepy/testdata" / name / "main.go").write_text(source)
        run("go", "vet", f"./testdata/{name}")
        run("go", "build", "-o", folder / name, f"./testdata/{name}")
        return ["env", f"LD_LIBRARY_PATH={folder}", folder / name]

    return build


def test_format_and_vet(run):
    assert run("gofmt", "-d", ".", ROOT / "benches/languages") == ""
    run("go", "vet", ".")


def test_the_tests_in_go(run, folder):
    # With so small a limit, the library must bring its own stacks for Go's threads.
    run("go", "test", "-c", "-o", folder / "tests")
    assert run("sh", "-c", 'ulimit -s 2048 && exec "$@"', "sh", folder / "tests", "-test.timeout=10m") == "PASS\n"


def test_the_sample_of_the_guide(run, folder, address, tmp_path):
    guide = (ROOT / "docs/using/go.md").read_text()
    sample, (command,) = samples("go.md")[0], re.findall(r"^    (go mod .*)", guide, re.MULTILINE)
    (tmp_path / "main.go").write_text(sample.replace("127.0.0.1:9001", address))
    in_module = functools.partial(run, cwd=tmp_path, GO111MODULE="on")
    in_module("go", "mod", "init", "app")
    in_module(*command.replace("PATH/TO/bindings/go", f"{folder}/src/dqlitepy").split())
    in_module("go", "build")
    assert in_module("gofmt", "-d", ".") == ""
    printed = re.findall(r"fmt.Println.* // (.*)", sample)
    assert [in_module("./app").split() for _ in range(2)] == [printed] * 2 and printed


def test_a_build_names_what_it_lacks(run):
    assert "CGO_ENABLED=1" in run("sh", "-c", "! go build 2>&1", CGO_ENABLED="0").splitlines()[1]
    # A static link needs the library's own dependencies behind it.
    assert run("sh", "-c", "go build -a -n 2>&1 | grep '^pkg-config --libs' | sh").split() == ["-ldqlitepy", "-lm"]


@pytest.mark.long
def test_hosts_that_start_together_migrate_once(program, tmp_path):
    command, addresses = program("migrating", MIGRATING + samples("go.md")[1]), [free_address() for _ in range(3)]
    steps = ["CREATE TABLE IF NOT EXISTS step (n)", *(f"INSERT INTO step VALUES ({n})" for n in range(100))]
    with ExitStack() as stack:
        hosts = []
        for address in addresses:
            host = subprocess.Popen(
                [*command, host_uri(tmp_path, address, addresses), *steps], stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
            hosts.append(stack.enter_context(host))
            stack.callback(host.kill)
        assert [host.stdout.readline() for host in hosts] == [b"migrated\n"] * 3
        with closing(libdqlitepy.open("app.db", cluster=addresses)) as db:
            assert db.execute("SELECT n FROM step").fetchall() == [(n,) for n in range(100)]


@pytest.mark.long
def test_the_guides_migration_leaves_no_orphans(run, program, tmp_path):
    command = [*program("migrating", MIGRATING + samples("go.md")[1]), f"file:app.db?dir={tmp_path}/data&address=127.0.0.1:0"]
    family = "CREATE TABLE p (a UNIQUE); CREATE TABLE c (a REFERENCES p(a)); INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)"
    forgetful = "CREATE TABLE new (a UNIQUE, b); DROP TABLE p; ALTER TABLE new RENAME TO p"
    assert "would refer to nothing (1), in c" in run("sh", "-c", '! "$@" 2>&1 </dev/null', "sh", *command, family, forgetful)


@pytest.mark.long
def test_a_program_of_go_dqlite_moves(run, program, tmp_path, request):
    (sample,), addresses = samples("go-dqlite.md"), [free_address() for _ in range(3)]
    command, programs = program("moved", sample), request.getfixturevalue("go")
    with ExitStack() as stack, libdqlitepy.Client(addresses) as client:
        demos = []
        for address in addresses:
            demos.append(Demo(programs, tmp_path, address, join=addresses[0] if demos else None))
            stack.callback(demos[-1].end, signal.SIGKILL)
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, NODE_TIMEOUT)
        assert demos[0].put("greeting", "hello")
        demos[2].end(signal.SIGKILL)
        printed = run("sh", "-c", 'exec "$@" 2>&1', "sh", *command, tmp_path / addresses[2], addresses[2], ",".join(addresses))
        assert "3 hello" in printed.splitlines() and re.search(r"^\d{4}/\d\d/\d\d ", printed, re.MULTILINE)


@pytest.mark.long
def test_a_service_outlives_its_leaders(program, tmp_path):
    check_service_outlives_leaders(program("service"), tmp_path)


@pytest.mark.long
def test_a_worker_reads_in_its_own_process(run, program, address, tmp_path):
    with serving_reads(tmp_path, address) as uri:
        # The library lends its own stacks to Go's threads under this limit.
        command = ["sh", "-c", 'ulimit -s 2048 && exec "$@" 2>&1', "sh", *program("reads"), uri, str(READS)]
        warning, total = run(*command, DQLITEPY_WEIGHT="1").splitlines()
    assert warning.startswith("libdqlitepy: warning: DQLITEPY_WEIGHT has no effect") and total == str(7 * READS)


@pytest.mark.long
def test_new_connections_stay_with_the_cluster(program, address, tmp_path):
    command = [*program("unpooled"), f"file:app.db?cluster={address}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client:

        def error_of(statement):
            client.stdin.write(f"{statement}\n".encode())
            return client.stdout.readline().decode().strip()

        with project(tmp_path / "shop", address):
            assert error_of("SELECT a FROM t") == "<nil>"
        with project(tmp_path / "blog", address):
            assert "the wrong cluster answers" in error_of("DELETE FROM t")
            record_ancestor(address, cluster_id(tmp_path / "shop"))
            assert error_of("SELECT a FROM t") == "<nil>"


@pytest.mark.needs(go.SQLITE3)
@pytest.mark.parametrize("steps", [1500, pytest.param(15_000, marks=pytest.mark.long)])
def test_values_and_errors_are_those_of_go_sqlite3(run, program, tmp_path, steps):
    errors = run(*program("compare"), tmp_path, str(chosen_seed(steps)), str(steps)).split()
    assert {"1", "20", "787", "1299", "1555", "sql:"} <= set(errors)


@pytest.mark.needs(go.GORM)
@pytest.mark.parametrize("faults", [3, pytest.param(16, marks=pytest.mark.long)])
def test_a_bank_with_gorm_outlives_its_leaders(program, tmp_path, faults):
    print(run_bank(program("bank"), tmp_path, faults, chosen_seed(1)))


@pytest.mark.long
@pytest.mark.needs(go.SQLITE3, go.GORM_2)
def test_gorm_2_keeps_the_children_of_a_rebuilt_table(run, program, tmp_path):
    rounds = 10
    assert run(*program("gorm2"), tmp_path, str(rounds)).splitlines() == ["2 true true true"] * 2 * rounds


@pytest.mark.needs(go.GORM)
def test_shutdown_hands_the_cluster_over(program, tmp_path):
    """One of two hosts can continue only if the other has stopped in order."""
    addresses, hosts = [free_address(), free_address()], {}
    with ExitStack() as stack, libdqlitepy.Client(addresses) as client:
        for address in addresses:
            uri = f"file:bank.db?dir={tmp_path}/{address}&address={address}&cluster={','.join(addresses)}&sticky_leader=yes"
            host = hosts[address] = Host([*program("bank"), uri])
            stack.enter_context(host.process)
            stack.callback(host.kill)
        assert [host.ask("migrate 1") for host in hosts.values()] == [["ok", "0"]] * 2
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 2)
        leader = hosts.pop(client.leader()).process
        leader.terminate()
        assert leader.wait() == 0
        assert [host.ask("transfer k 0 1 5") for host in hosts.values()] == [["ok", "1"]]


@pytest.mark.long
def test_an_error_that_rests_on_a_lost_commit_is_not_passed_on(program, tmp_path):
    check_repeats_after_lost_base(program("refusal"), tmp_path)
