"""Processes that give `dir` without `address`, the record of `serve --service`, and the recipes around them."""

import os
import re
import shutil
import sqlite3
import subprocess
import sys
import textwrap
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
import support
from stores import fails, ok
from support import PROGRAM, ROOT, free_address, wait_until
from support.harness import Cluster
from support.metrics import metric_values
from support.program import Server, all_vote, run, servers
from support.releases import EARLIER, needs_earlier
from support.sharing import Interpreter, Raised, runner

pytestmark = pytest.mark.usefixtures("isolated")
RECORD = "owned-by-service"
COUNT = "c.execute('SELECT count(*) FROM t').fetchone()[0]"
LOG = """
import logging, logging.handlers
logged = logging.handlers.BufferingHandler(1000)
logging.getLogger().addHandler(logged)
db.log_to(logging.getLogger())
"""


@pytest.fixture
def origin():
    with closing(Interpreter()) as made:
        yield made


@pytest.fixture
def server(tmp_path):
    """A lone member that has not started."""
    with Cluster(tmp_path / "cluster", 1, node=Server) as cluster:
        cluster.nodes[0].arguments = ("--service",)
        yield cluster.nodes[0]


def attach(origin, directory, **keys):
    process = origin.fork()
    process(LOG)
    process(f"c = db.open('app.db', dir={str(directory)!r}, autocommit=True, **{keys!r})")
    return process


def warnings(process):
    return process("[it.getMessage() for it in logged.buffer if it.levelno >= logging.WARNING]")


def start(server):
    server.serve()
    server.wait_for_log(" serves ")


def test_a_process_starts_before_the_service_and_reads_as_a_worker(origin, server):
    hurried, app = attach(origin, server.dir, timeout_ms=100), attach(origin, server.dir)
    with pytest.raises(Raised, match=r"NoLeaderError.*does not exist.*start its service.*add address"):
        hurried("c.execute('SELECT 1')")
    assert not server.dir.exists()
    app.send("c.execute('CREATE TABLE t AS SELECT 1 AS a')")
    start(server)
    app.receive()
    assert app(f"sum({COUNT} for _ in range(200))") == 200
    assert sum(metric_values(app("db.metrics()"), "worker_reads_total")) > 100
    assert warnings(app) == []

    assert server.stop() == 0
    with pytest.raises(Raised, match=r"NoLeaderError.*seems to be stopped"):
        hurried(COUNT)
    assert runner(server.dir) is None
    start(server)
    assert app(COUNT) == 1


@pytest.mark.long
def test_each_interface_attaches_and_none_starts_the_node_of_a_service(origin, server):
    pytest.importorskip("sqlalchemy")
    start(server)
    ok("--create", server.dir, "app.db", "CREATE TABLE t AS SELECT 1 AS a")
    assert server.stop() == 0
    os.mkdir("own")
    ok("marker", "marker.db", "--database=app.db", "--dir", server.dir)
    ok("marker", "own/marker.db", "--database=app.db", "--alias", "--dir", server.dir, "--address", server.address)
    origin("import sqlalchemy, libdqlitepy.sqlite3 as lite")
    origin("sqlalchemy.dialects.registry.register('libdqlitepy', 'libdqlitepy.sqlalchemy', 'Dialect')")
    calls = ["db.open('marker.db')", "lite.connect('marker.db')", "db.open('own/marker.db')"]
    for keys in ({"dir": str(server.dir)}, {"dir": str(server.dir), "address": server.address}):
        query = "&".join(f"{key}={value}" for key, value in keys.items())
        calls += [f"db.open('file:app.db?{query}')", f"lite.connect('app.db', **{keys})"]
        calls += [f"sqlalchemy.create_engine('libdqlitepy:///app.db?{query}').raw_connection()"] * (len(keys) == 1)
    calls += [f"db.open('app.db', shared=False, **{keys})"]
    processes = [origin.fork() for _ in calls]
    for process, call in zip(processes, calls, strict=True):
        process(LOG)
        process.send(f"c = {call}; found = c.cursor().execute('SELECT a FROM t').fetchall()")
    start(server)
    for process, call in zip(processes, calls, strict=True):
        process.receive()
        assert process("found") == [[1]], call
        expected = int("address" in call or "own/" in call)
        wait_until(lambda it=process, n=expected: sum("a service owns" in text for text in warnings(it)) == n, 10, call)
    assert runner(server.dir) == server.worker.process.pid
    assert ok("marker.db", "app.db", "SELECT a FROM t") == "1\n"
    assert not Path("app.db").exists()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"voters": 5}, "voters is a setting of a node"),
        ({"shared": True}, "shared is a setting of a node"),
        ({"extensions": "/a.so"}, "extensions is a setting of a node"),
        ({"cluster": "127.0.0.1:1", "local_node": "127.0.0.1:1"}, "takes the place of address and dir"),
        ({"dir": "~/data"}, "which nothing expands"),
        ({"dir": __file__}, "is not a directory"),
    ],
)
def test_a_setting_without_effect_is_refused(keys, message):
    with pytest.raises(libdqlitepy.ProgrammingError, match=message):
        libdqlitepy.open("app.db", **{"dir": "data"} | keys)
    assert os.listdir() == []


def copy_of(member, name="copy", **options):
    """Files may vanish meanwhile, so this leaves out the log and drafts."""
    return shutil.copytree(member.dir, name, ignore=shutil.ignore_patterns("open-*", "*.new"), **options)


def refuses(origin, directory, message="NoLeaderError.*may be a copy", **keys):
    with pytest.raises(Raised, match=message):
        attach(origin, directory, timeout_ms=500, **keys)("c.execute('INSERT INTO t VALUES (1)').rowcount")


@pytest.mark.parametrize("count", [pytest.param(1, marks=pytest.mark.long), 3])
def test_a_copy_of_a_directory_does_not_lead_to_the_original(origin, tmp_path, count):
    with servers(tmp_path / "cluster", count, "--service") as cluster:
        member = cluster.nodes[-1]
        app = attach(origin, member.dir)
        app("c.execute('CREATE TABLE t (a)')")
        copy, unowned = copy_of(member), copy_of(member, "unowned")
        os.remove(f"{unowned}/{RECORD}")
        refuses(origin, copy)
        refuses(origin, unowned)
        refuses(origin, copy, address=member.address)
        linked = copy_of(member, "linked", copy_function=os.link)
        refuses(origin, linked)
        assert attach(origin, member.dir)(COUNT) == 0
        shutil.rmtree(linked)
        for directory in (copy, member.dir):
            refuses(origin, directory, f"ProgrammingError.*its address is {member.address}, not", address=free_address())
        # A failed start must not make the copy pass for the original.
        assert run("serve", copy, "--service").returncode != 0
        refuses(origin, copy)

        # Now nothing answers at the copy's address, as on another host while the original is down.
        assert member.stop() == 0
        refuses(origin, copy)
        if count > 1:
            assert attach(origin, member.dir)(COUNT) == 0
        member.dir.rename("former")
        refuses(origin, "former")
        shutil.copytree("former", member.dir)
        refuses(origin, member.dir)
        member.serve()
        assert app(COUNT) == attach(origin, member.dir)(COUNT) == 0


@pytest.mark.parametrize("is_thorough", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_command_refuses_a_copy_whose_member_runs(tmp_path, is_thorough):
    write, refusal = ("app.db", "INSERT INTO t VALUES (1)"), "is a copy of the other. What to do: "
    with servers(tmp_path / "cluster", 3) as cluster:
        ok("--create", cluster.list, "app.db", "CREATE TABLE t (a)")
        # One of them leads.
        copies = [copy_of(it, it.label) for it in cluster.nodes]
        for copy in copies:
            assert refusal in fails(copy, *write)
        member, copy = cluster.nodes[-1], copies[-1]
        if is_thorough:
            ok("backup", member.dir, "store")
            ok("marker", "marker.db", "--database=app.db", "--dir", copy)
            for words in (
                [f"{copy}/cluster.yaml", *write],
                ["marker.db", *write],
                ["status", "--check", copy],
                ["backup", copy, "other-store"],
                ["restore", "--yes", copy, "store"],
                ["delete", "--yes", copy, "app.db"],
                ["remove", "--yes", copy, cluster.nodes[0].address],
                ["transfer", copy],
                ["sessions", copy],
            ):
                done = run(*words)
                assert done.returncode != 0 and refusal in done.stdout + done.stderr, (words, done)
        assert member.stop() == 0
        ok(member.dir, *write)
        if is_thorough:
            whole = shutil.copytree(member.dir, "whole")
            ok("move", "--yes", "--address", address := free_address(), member.dir)
            member.spawn_command(PROGRAM, "serve", member.dir, "--address", address)
            member.wait_for_log(f"{address} serves ")
            assert refusal in fails(copy, *write)
            assert "still" in fails("recover", "--yes", whole, "--address", free_address())
        assert ok(member.dir, "app.db", "SELECT count(*) FROM t") == "1\n"


@pytest.mark.parametrize("own", ["127.0.0.1", pytest.param("localhost", marks=pytest.mark.long)])
def test_an_address_may_name_the_services_node_in_other_words(origin, server, own):
    port = server.address.rpartition(":")[2]
    server.address = f"{own}:{port}"
    server.spawn_command(PROGRAM, "serve", "--service", server.dir, "--address", server.address)
    ok("--create", server.address, "app.db", "CREATE TABLE t (a)")
    server.wait_for_log(" serves ")
    for address in (f"localhost:{port}", f"LocalHost:{port}", f"127.0.0.1:{port}", "localhost:0"):
        assert attach(origin, server.dir, address=address)(COUNT) == 0
    for address in (f"127.0.0.2:{port}", "localhost:1"):
        refuses(origin, server.dir, f"its address is {server.address}, not", address=address)


@pytest.mark.long
def test_a_lone_directory_does_not_lead_to_its_running_copy(origin, server):
    start(server)
    assert server.stop() == 0
    server.spawn_command(PROGRAM, "serve", copy_of(server))
    ok("--create", server.address, "app.db", "CREATE TABLE t (a)")
    refuses(origin, server.dir, "is not the node of .*, which is stopped")


@pytest.mark.long
@pytest.mark.needs("unshare --map-root-user --pid --fork --mount-proc")
def test_a_container_attaches_to_a_node_without_a_record(server):
    server.arguments = ()
    start(server)
    code = f"import libdqlitepy; libdqlitepy.open('app.db', dir={str(server.dir)!r}).execute('SELECT 1')"
    command = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", sys.executable, "-c", code]
    subprocess.run(command, timeout=120, check=True)


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_process_follows_its_node_to_a_new_address(origin, tmp_path, count):
    with servers(tmp_path / "cluster", count, "--service") as cluster:
        member, address = cluster.nodes[-1], free_address()
        apps = [attach(origin, member.dir), attach(origin, member.dir, address=member.address)]
        apps[0]("c.execute('CREATE TABLE t (a)')")
        assert [it(COUNT) for it in apps] == [0, 0]
        assert member.stop() == 0
        if count > 1:
            ok("move", "--yes", "--address", address, member.dir)
        member.spawn_command(PROGRAM, "serve", "--service", member.dir, "--address", address)
        member.wait_for_log(f"{address} serves ")
        for app in apps:
            # A write on the connection that the stop has closed could have an unknown outcome.
            app(COUNT)
            app("c.execute('INSERT INTO t VALUES (1)').rowcount")
        assert [it(COUNT) for it in [*apps, attach(origin, member.dir)]] == [2] * 3


def test_only_a_service_that_has_started_or_waits_leaves_a_record(origin, server):
    app = attach(origin, "embedded", address=server.address)
    app("c.execute('CREATE TABLE t AS SELECT 1 AS a')")
    for directory, message in ((Path("embedded"), "an application or another service runs"), (server.dir, "cannot listen")):
        assert message in fails("serve", directory, "--service", "--address", server.address)
        assert not (directory / RECORD).exists()
    app.kill()
    app = attach(origin, "embedded", address=server.address)
    assert app(COUNT) == 1
    app.kill()
    server.serve(f"{server.address},{free_address()},{free_address()}")
    wait_until((server.dir / RECORD).exists)
    assert server.stop() == 0 and (server.dir / RECORD).exists()


def test_a_host_moves_from_embedding_to_the_service_and_back(origin, server):
    keys = {"address": server.address}
    first = attach(origin, server.dir, **keys)
    first("c.execute('CREATE TABLE t AS SELECT 1 AS a')")
    second = attach(origin, server.dir, **keys)
    # A worker from before the record would take the node over.
    (server.dir / RECORD).touch()
    first.kill()
    second.send(COUNT)
    start(server)
    assert second.receive() == 1
    second.kill()
    assert server.stop() == 0

    ok("init", "--no-systemd", "--yes", "--config=a.toml", "--dir", server.dir, "--address", server.address)
    assert 'storage = "file"' in Path("a.toml").read_text()
    server.spawn_command(PROGRAM, "serve", "--service", "--config=a.toml")
    assert attach(origin, server.dir)(COUNT) == 1
    assert "a node runs on" in fails("uninit", "--yes", "--config=a.toml") and (server.dir / RECORD).exists()
    assert server.stop() == 0
    ok("uninit", "--yes", "--config=a.toml")
    embedded = attach(origin, server.dir, **keys)
    assert embedded(COUNT) == 1 and runner(server.dir) == embedded.pid


def test_only_a_new_cluster_of_init_gets_file_mode(server):
    init = ("init", "--no-systemd", "--yes", "--address")
    members = [free_address(), free_address()]
    for _ in range(2):
        ok(*init, members[0], "--config=a.toml", "--cluster", ",".join(members))
    ok("join", "a.invitation", "--no-systemd", "--yes", "--config=b.toml", "--address", members[1])
    assert all('storage = "file"' in Path(name).read_text() for name in ("a.toml", "b.toml"))
    start(server)
    assert server.stop() == 0
    ok(*init, server.address, "--config=c.toml", "--dir", server.dir)
    assert "storage" not in Path("c.toml").read_text()


@pytest.mark.long
@pytest.mark.parametrize("how", [15, 9], ids=["stopped", "killed"])
def test_calls_continue_on_the_other_members(origin, tmp_path, how):
    with servers(tmp_path / "cluster", 3, "--service") as cluster:
        apps = [attach(origin, it.dir) for it in cluster.nodes]
        apps[0]("c.execute('CREATE TABLE t (a)')")
        written = 0

        def use(processes):
            nonlocal written
            for process in processes:
                process("c.execute('INSERT INTO t VALUES (1)').rowcount")
                written += 1
                assert [it(COUNT) for it in processes] == [written] * len(processes)

        for member, app in zip(cluster.nodes, apps, strict=True):
            use(apps)
            member.stop(how)
            use([*apps, attach(origin, member.dir)])
            assert runner(member.dir) is None
            member.serve()
            use(apps)
            wait_until(lambda: all_vote(cluster), 60)

            def reads_itself(app=app):
                before = sum(metric_values(app("db.metrics()"), "worker_reads_total"))
                app(f"[{COUNT} for _ in range(50)]")
                return sum(metric_values(app("db.metrics()"), "worker_reads_total")) > before

            wait_until(reads_itself, 30, f"reads beside {member.label}")


@needs_earlier
def test_another_version_gets_one_warning(origin, tmp_path):
    with Cluster(tmp_path / "cluster", 1) as cluster:
        cluster.nodes[0].library = EARLIER
        cluster.nodes[0].start()
        app = attach(origin, cluster.nodes[0].dir)
        app("c.execute('CREATE TABLE t (a)')")
        app(f"c = db.open('app.db', dir={str(cluster.nodes[0].dir)!r})")
        assert app(COUNT) == 0
        [warning] = wait_until(lambda: warnings(app))
        assert "runs another version" in warning


WITH_SECRET = f"""
import subprocess, sys
from contextlib import closing
from pathlib import Path

sys.path.append({str(Path(support.__file__).parents[1])!r})
from support import PROGRAM, wait_until
from support.sharing import Interpreter

def program(*words):
    return subprocess.run([PROGRAM, *words], check=True, stdout=subprocess.PIPE, text=True).stdout

subprocess.run("ip link set lo up && ip address add 192.0.2.1 dev lo", shell=True, check=True)
program("init", "--no-systemd", "--yes", "--config=a.toml", "--address=192.0.2.1:9001", "--dir=data")
with closing(Interpreter()) as app, subprocess.Popen([PROGRAM, "serve", "--service", "--config=a.toml"]) as service:
    try:
        app("c = db.open('app.db', dir='data', autocommit=True); c.execute('CREATE TABLE t AS SELECT 1 AS a')")
        assert any(" 03 " in it and "@dqlitepy-workers/" in it for it in Path("/proc/net/unix").read_text().splitlines())
        app("[c.execute('SELECT a FROM t').fetchall() for _ in range(321)]")
        wait_until(lambda: " 321 " in program("statements", "--config=a.toml"), 20, "the worker's report")
        for step in sys.argv[1:]:
            former = Path("data/program.pem").read_text()
            program("secret", "--rotate", step, "--config=a.toml")
            wait_until(lambda: Path("data/program.pem").read_text() != former, 20, step)
            app("db.open('other-' + {{!r}}, dir='data').execute('SELECT 1').fetchall()".format(step))
    finally:
        service.terminate()
"""


@pytest.mark.needs("unshare --map-root-user --net")
@pytest.mark.parametrize("steps", [(), pytest.param(("add", "switch", "finish"), marks=pytest.mark.long)], ids=["", "rotated"])
def test_the_certificate_and_the_socket_come_from_the_service(steps):
    command = ["unshare", "--map-root-user", "--net", sys.executable, "-c", WITH_SECRET, *steps]
    done = subprocess.run(command, capture_output=True, text=True, timeout=240, check=False)
    assert done.returncode == 0, done.stderr


def test_a_command_says_that_the_directorys_node_is_stopped(server):
    start(server)
    assert server.stop() == 0
    for words in (("--timeout=1", server.dir, "app.db", "SELECT 1"), ("status", "--timeout=1", server.dir)):
        done = run(*words)
        assert done.returncode == 3
        assert re.search(r"is stopped\. .*dqlitepy serve .*dqlitepy extract ", done.stdout + done.stderr), done
    assert "is stopped" not in fails("databases", "--timeout=1", server.address, code=3)


@pytest.mark.long
def test_the_recipe_copies_production_to_a_laptop(origin, server, tmp_path):
    section = (ROOT / "docs/operating/backup.md").read_text().partition("### Copy production to a laptop\n")[2]
    recipe = textwrap.dedent(re.search(r"(?:^    .*\n)+", section, re.MULTILINE)[0])
    address = free_address()
    recipe = recipe.replace("/var/lib/dqlitepy/node", str(server.dir)).replace("127.0.0.1:9001", address)
    for folder in ("host", "project", "temporary"):
        os.mkdir(folder)
    path = os.pathsep.join([str(PROGRAM.parent), os.path.dirname(sys.executable), os.environ["PATH"]])
    variables = os.environ | {"PATH": path, "TMPDIR": str(tmp_path / "temporary")}
    assert (
        subprocess.run(["bash", "-c", f"ssh() ( exit 9 )\n{recipe}"], cwd="project", env=variables, check=False).returncode == 9
    )
    with closing(sqlite3.connect("project/app.db")) as former:
        former.execute("CREATE TABLE former (a)")
    start(server)
    for rows in (1, 2):
        ok("--create", server.dir, "app.db", "CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)")
        script = f'ssh() ( cd {os.path.abspath("host")} && sh -c "$2" )\n{recipe}'
        subprocess.run(["bash", "-c", script], cwd="project", env=variables, timeout=120, check=True)
        assert [sorted(os.listdir(it)) for it in ("host", "project", "temporary")] == [[], ["app.db", "data"], []]
        laptop = attach(origin, "project/data", address=address)
        assert laptop(COUNT) == rows
        laptop("db.shutdown()")
