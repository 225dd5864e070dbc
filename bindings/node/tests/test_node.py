"""The npm package, packed and then installed outside the checkout.

DQLITEPY_TEST_SEED changes the seeds of the comparison with better-sqlite3 and of the bank.
"""

import json
import re
import shutil
import signal
import subprocess
from contextlib import ExitStack

import libdqlitepy
import pytest
from support import ROOT, free_address, nodejs, wait_until
from support.ancestors import cluster_id, record_ancestor
from support.banks import run_bank
from support.leased_service import check_service_outlives_leaders
from support.lost_bases import check_repeats_after_lost_base
from support.projects import project
from support.seeds import chosen_seed
from support.worker_reads import READS, serving_reads

# One worker builds the package once.
pytestmark = [pytest.mark.needs("node", "npm", "registries", nodejs.TOOLS), pytest.mark.xdist_group("node")]
SAMPLES = re.findall(r"```js\n(.*?)```", (ROOT / "docs/using/node.md").read_text(), re.DOTALL)


def run(*command, cwd):
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=600, check=False)
    assert (result.returncode, result.stderr) == (0, ""), result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    """A project with the package and the compiled tests, whose compilation checks the package's types."""
    folder = tmp_path_factory.mktemp("node")
    nodejs.install(folder)
    shutil.copytree(nodejs.PACKAGE / "tests", folder / "src")
    shutil.copy(nodejs.PACKAGE / "tsconfig.json", folder)
    run(nodejs.TOOLS / ".bin/tsc", "--declaration", "false", cwd=folder)
    return folder


def test_format_and_lints():
    subprocess.run([nodejs.TOOLS / ".bin/biome", "check", "--error-on-warnings"], cwd=nodejs.PACKAGE, check=True)


def test_the_lock_file_names_no_registry():
    packages = json.loads((nodejs.PACKAGE / "package-lock.json").read_text())["packages"]
    assert [name for name, it in packages.items() if name and ("resolved" in it or "integrity" not in it)] == []


@pytest.mark.every_case
@pytest.mark.parametrize("name", ["client", "cluster", "orms", "rows"])
def test_the_tests_in_typescript(app, tmp_path, name):
    assert re.search(
        r"# pass [1-9]", run("node", "--expose-gc", "--test-reporter=tap", app / f"dist/{name}.test.js", cwd=tmp_path)
    )


def test_the_samples_of_the_guide(app, address, tmp_path):
    """The samples run as one program, because each continues the first. The process must end by itself."""
    (tmp_path / "drizzle/meta").mkdir(parents=True)
    (tmp_path / "drizzle/meta/_journal.json").write_text('{"entries": []}')
    (app / "sample.js").write_text("".join(SAMPLES).replace("127.0.0.1:9001", address))
    printed = re.findall(r"console.log.* // (.*)", "".join(SAMPLES))
    assert [run("node", app / "sample.js", cwd=tmp_path).splitlines() for _ in range(2)] == [printed] * 2 and printed


READER = """
import { open } from "dqlitepy";
const db = await open(process.argv[2]);
let sum = 0;
for (let at = 0; at < Number(process.argv[3]); at++) sum += (await db.execute("SELECT n FROM t WHERE id = ?", [1])).rows[0].n;
console.log(sum);
"""


def test_a_worker_reads_in_its_own_process(app, address, tmp_path):
    (app / "reader.js").write_text(READER)
    with serving_reads(tmp_path, address) as uri:
        command = ["sh", "-c", 'DQLITEPY_WEIGHT=1 exec "$@" 2>&1', "sh", "node", app / "reader.js", uri, str(READS)]
        warning, total = run(*command, cwd=tmp_path).splitlines()
    assert warning.startswith("libdqlitepy: warning: DQLITEPY_WEIGHT has no effect") and total == str(7 * READS)


@pytest.mark.needs("better-sqlite3")
@pytest.mark.parametrize("steps", [1500, pytest.param(15_000, marks=pytest.mark.long)])
def test_values_and_errors_are_those_of_better_sqlite3(app, tmp_path, steps):
    codes = run("node", app / "dist/compare.js", nodejs.BETTER_SQLITE3, str(chosen_seed(steps)), str(steps), cwd=tmp_path).split()
    constraints = {f"SQLITE_CONSTRAINT_{it}" for it in ("CHECK", "DATATYPE", "FOREIGNKEY", "NOTNULL", "PRIMARYKEY", "UNIQUE")}
    assert {"SQLITE_ERROR", "SQLITE_MISMATCH", *constraints} <= set(codes)


@pytest.mark.parametrize("orm", ["drizzle", "kysely"])
@pytest.mark.parametrize("faults", [3, pytest.param(16, marks=pytest.mark.long)])
def test_a_bank_outlives_its_leaders(app, tmp_path, orm, faults):
    print(run_bank(["env", "-C", tmp_path, "node", app / "dist/bank.js", orm], tmp_path, faults, chosen_seed(1)))


@pytest.mark.long
def test_a_service_outlives_its_leaders(app, tmp_path):
    check_service_outlives_leaders(["node", app / "dist/service.js"], tmp_path)


HOST = """
import { open } from "dqlitepy";
const db = await open(process.argv[1]);
console.log((await db.execute("SELECT 1 AS ready")).rows[0].ready);
for await (const line of process.stdin) await eval(`(async () => { ${line} })()`).then(() => console.log("done"));
"""
ENDINGS = {
    "nothing left to do": (None, 0),
    "exit": ("process.exit(3)", 3),
    "exception": ("throw new Error()", 1),
    "SIGTERM": ("process.kill(process.pid, 'SIGTERM'); await new Promise(() => setInterval(() => {}, 1000))", -signal.SIGTERM),
    "signal-exit": (
        f"(await import('{nodejs.TOOLS}/signal-exit/dist/mjs/index.js')).onExit(() => {{}});"
        "process.kill(process.pid, 'SIGTERM'); await new Promise(() => setInterval(() => {}, 1000))",
        -signal.SIGTERM,
    ),
    "own log": ("(await import('dqlitepy')).setLog(() => {})", 0),
    "own listener": (
        "const tick = setInterval(() => {}, 1000); process.once('SIGTERM', async () => {"
        "await db.execute('SELECT 1'); process.exit(4) }); process.kill(process.pid, 'SIGTERM')",
        4,
    ),
}


PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}


def start_pair(stack, app, tmp_path, keys=""):
    """Returns the processes of the leader and of the other host."""
    addresses, hosts = [free_address(), free_address()], {}
    for address in addresses:
        uri = f"file:app.db?dir={tmp_path}/{address}&address={address}&cluster={','.join(addresses)}&sticky_leader=yes{keys}"
        command = ["node", "--input-type=module", "-e", HOST, uri]
        hosts[address] = stack.enter_context(subprocess.Popen(command, cwd=app, **PIPES))
        stack.callback(hosts[address].kill)
    assert [host.stdout.readline() for host in hosts.values()] == [b"1\n"] * 2
    with libdqlitepy.Client(addresses) as client:
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 2)
        return hosts.pop(client.leader()), *hosts.values()


def tell(host, code):
    host.stdin.write(f"{code}\n".encode())
    return host.stdout.readline().decode().strip()


def test_new_sessions_stay_with_the_cluster(app, address, tmp_path):
    def outcome(call):
        said = tell(client, f"console.log(await {call}.then(it => it.rows[0]?.a, error => error.message))")
        assert client.stdout.readline() == b"done\n"
        return said

    command = ["node", "--input-type=module", "-e", HOST, f"file:app.db?cluster={address}"]
    with ExitStack() as stack:
        with project(tmp_path / "shop", address):
            client = stack.enter_context(subprocess.Popen(command, cwd=app, **PIPES))
            stack.callback(client.kill)
            assert client.stdout.readline() == b"1\n"
            # A migration leaves the pool without a session.
            assert outcome("db.runTransaction(tx => tx.execute('SELECT a FROM t'), 'migration')") == "shop"
        with project(tmp_path / "blog", address):
            assert "the wrong cluster answers" in outcome("db.runTransaction(tx => tx.execute('DELETE FROM t'))")
            record_ancestor(address, cluster_id(tmp_path / "shop"))
            assert outcome("db.runTransaction(tx => tx.execute('SELECT a FROM t'))") == "blog"


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_process_ends_inside_a_transaction_and_hands_over(app, tmp_path, ending):
    """One of two hosts can continue only if the other has stopped in order."""
    code, status = ENDINGS[ending]
    with ExitStack() as stack:
        leader, other = start_pair(stack, app, tmp_path)
        assert tell(leader, "globalThis.tx = await db.transaction(); await tx.execute('CREATE TABLE t (a)')") == "done"
        if code:
            tell(leader, code)
        leader.stdin.close()
        assert leader.wait(120) == status
        assert tell(other, "await db.execute('CREATE TABLE t (a)')") == "done"


LONELY = """
import { open } from "dqlitepy";
const db = await open(process.argv[1]);
for (const call of [(it) => db.holdLease("job", it), (it) => db.leader(it), (it) => db.members(it)]) {
  await call({ signal: AbortSignal.timeout(50) }).catch((error) => console.log(error.name));
}
console.log((await db.metrics()).startsWith("#"));
for (let ms = 100, error = {}; !error.cause && ms < 60_000; ms *= 2) {
  error = await db.ready({ signal: AbortSignal.timeout(ms) }).catch((it) => it);
  if (error.cause) console.log(error.code, error.cause.name);
}
process.exit();
"""


def test_the_calls_about_the_cluster_end_without_a_leader(app, address, tmp_path):
    uri = f"file:app.db?dir={tmp_path}/node&address={address}&cluster={address},{free_address()},{free_address()}"
    printed = subprocess.check_output(["node", "--input-type=module", "-e", LONELY, uri], cwd=app, text=True, timeout=600)
    assert printed.splitlines() == ["TimeoutError"] * 3 + ["true", "DQLITEPY_NOLEADER TimeoutError"]


def test_an_unknown_outcome_is_not_repeated(app, tmp_path):
    with ExitStack() as stack:
        leader, other = start_pair(stack, app, tmp_path, "&timeout_ms=10000")
        assert tell(leader, "await db.execute('CREATE TABLE t (a)')") == "done"
        is_stopped = f"(await import('fs')).readFileSync('/proc/{other.pid}/stat', 'utf8').includes(') T ')"
        freeze = f"process.kill({other.pid}, 'SIGSTOP'); for (let left = 1e6; left > 0 && !{is_stopped}; left--);"
        write = f"async (tx) => {{ runs++; await tx.execute('INSERT INTO t VALUES (1)'); {freeze} }}"
        code = f"let runs = 0; await db.runTransaction({write}).catch((error) => console.log(error.code, runs))"
        assert tell(leader, code) == "DQLITEPY_UNKNOWN 1"


REFUSAL = """
import { createInterface } from "node:readline";
import { open } from "dqlitepy";
const db = await open(process.argv[1]);
const input = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
async function refuse(tx) {
  const { count } = (await tx.execute("SELECT count(*) AS count FROM t")).rows[0];
  console.log(String(count));
  await input.next();
  throw new Error(`refused ${count}`);
}
async function closeAndRepeat() {
  const tx = await db.transaction();
  const error = await refuse(tx).catch((it) => it);
  await tx.close();
  if (error.message === "refused 1") return await closeAndRepeat();
  throw error;
}
for (let calls = 0; calls < 2; calls++) {
  await CALL.catch((error) => console.log(error.message));
  await input.next();
}
"""


@pytest.mark.long
def test_an_error_that_rests_on_a_lost_commit_is_not_passed_on(app, tmp_path):
    program = REFUSAL.replace("CALL", "db.runTransaction(refuse)")
    check_repeats_after_lost_base(["node", "--input-type=module", "-e", program], tmp_path, cwd=app)


@pytest.mark.long
def test_closing_a_transaction_does_not_report_a_lost_commit(app, tmp_path):
    program = REFUSAL.replace("CALL", "closeAndRepeat()")
    check_repeats_after_lost_base(["node", "--input-type=module", "-e", program], tmp_path, cwd=app)
