"""Two projects use one address. The shop is stopped and the blog runs, and nothing that names the shop may reach the blog."""

import contextlib
import ctypes
import fcntl
import json
import os
import re
import select
import shlex
import shutil
import signal
import socket
import sqlite3
import struct
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import libdqlitepy
import pytest
from support import PROGRAM, free_address, host_and_port, wait_until
from support.program import run
from support.sharing import Interpreter, Raised

REFUSAL = "another cluster than that of the data directory"
READ, WRITE = "SELECT * FROM t", "INSERT INTO t VALUES ('stray')"


def output(*words):
    done = run(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextlib.contextmanager
def running(log, *words):
    with open(log, "w") as file, subprocess.Popen([PROGRAM, *map(str, words)], stdout=file, stderr=file) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def serving(directory, address, *options):
    log = Path(f"{directory}.log")
    with running(log, "serve", directory, "--address", address, *options) as process:
        wait_until(lambda: " serves " in log.read_text(), 30, log.read_text)
        yield process


def fill(directory, row):
    output("--create", directory, "app.db", f"CREATE TABLE t(a PRIMARY KEY); INSERT INTO t VALUES ('{row}')")


def members(cluster):
    return json.loads(output("status", "--json", cluster))["members"]


@contextlib.contextmanager
def elected(directory):
    """Holds the lock of a worker that is about to start the node, so that all others are clients."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


@pytest.fixture(scope="module", params=["plain", "TLS"])
def projects(request, tmp_path_factory):
    """With TLS both have the same secret, so that only the ids tell them apart."""
    work, address = tmp_path_factory.mktemp("projects"), free_address()
    output("secret", work / "secret")
    tls = ["--tls-secret", work / "secret"] * (request.param == "TLS")
    output("run", "--databases", work / "shop", "--address", address, *tls, "--", sys.executable, "-c", "")
    [shop] = [it.parent for it in (work / "shop").glob("*/info.yaml")]
    with serving(shop, address, *tls):
        fill(shop, "order")
        output("backup", shop, work / "store")
        time = json.loads(output("backup", "--list", "--json", work / "store"))["databases"][0]["restorable"][0]["to"]
        output(shop, "app.db", "INSERT INTO t VALUES ('mistake')")
        output("backup", shop, work / "store")
    output("marker", work / "marker", "--database", "app.db", "--dir", shop, "--address", address, "--timeout-ms", 1000)
    (work / "shop.toml").write_text(f'dir = "{shop}"\naddress = "{address}"\n')
    with contextlib.closing(sqlite3.connect(work / "plain.db")) as plain:
        plain.execute("CREATE TABLE t(a)")
    with serving(work / "blog", address, *tls):
        fill(work / "blog", "blog post")
        yield SimpleNamespace(work=work, shop=shop, address=address, time=time, unused=free_address())


@pytest.fixture
def scene(projects, isolated, monkeypatch):
    """Fails if the case changes the blog's log or the shop's store."""

    def state():
        return members("blog")[0]["last_index"], sorted(Path("store").rglob("*"))

    monkeypatch.chdir(projects.work)
    before = state()
    yield projects
    assert state() == before


COMMANDS = [
    f"{{shop}} app.db '{READ}'",
    "{shop} app.db 'DELETE FROM t'",
    "./marker app.db .dump",
    "status --check {shop}",
    "status --check shop",
    "status --check {shop}/cluster.yaml",
    "status --check ./marker",
    "status --check --config shop.toml",
    "status --json {shop}",
    "status --check {shop} --backup store",
    "sessions {shop}",
    "statements {shop}",
    "end {shop} 1 --yes",
    "databases {shop}",
    "changes {shop} app.db --initial --once --state feed",
    "backup {shop} store",
    "restore {shop} store --yes",
    "restore {shop} store --database app.db --missing-rows t --yes",
    "diff store --database app.db --from now --live {shop}",
    "undo {shop} store --database app.db --from {time} --to now --yes",
    "add {shop} {unused} --id 7 --yes",
    "remove {shop} {address} --yes",
    "assign {shop} {address} voter --yes",
    "transfer {shop} {address} --yes",
    "activate {shop} {address}",
    "delete {shop} app.db --yes",
    "secret secret --rotate add --cluster {shop} --timeout 1",
    "convert plain.db --dir {shop} --address {address}",
]
# These commands start the shop's node.
STARTING = ["serve {shop}", "run --databases shop -- true", "folder list shop", "folder purge shop --yes", "folder export shop"]


def test_the_tables_have_every_command():
    listed = output("--help").split("Without a command")[0].splitlines()
    commands = {line.split()[0] for line in listed if line.startswith("  ") and line[2] != " "}
    offline = {"marker", "init", "join", "invite", "uninit", "certs", "token", "doctor", "extract", "help", "completions"}
    assert commands - {line.split()[0] for line in COMMANDS + STARTING} == offline | {"move", "recover"}


@pytest.mark.parametrize("line", COMMANDS + STARTING)
def test_a_command_refuses_the_stranger(scene, line):
    with elected(scene.shop) if line.startswith("convert") else contextlib.nullcontext():
        done = run(*shlex.split(line.format(**vars(scene))))
    said = done.stdout + done.stderr
    assert done.returncode != 0 and ("in use" if line in STARTING else REFUSAL) in said, said
    assert "blog post" not in said and "Check the certificate" not in said
    if "--json" in line:
        assert [it["reachable"] for it in json.loads(done.stdout)["members"]] == [False] and "app.db" not in said


PRELUDE = """
import asyncio, sqlite3, urllib.parse
query = urllib.parse.urlencode(keys)
def extension(name):
    db.register_vfs()
    connection = sqlite3.connect(name, uri=True, isolation_level=None)
    def execute(sql):
        try:
            return connection.execute(sql).fetchall()
        except sqlite3.Error:
            raise RuntimeError(connection.execute("PRAGMA dqlitepy_error").fetchone()[0])
    return execute
async def awaited(sql):
    import libdqlitepy.aio
    await (await db.aio.open("app.db", autocommit=True, **keys)).execute(sql)
def alchemy(sql):
    import sqlalchemy
    with sqlalchemy.create_engine("libdqlitepy:///app.db?" + query).begin() as connection:
        connection.exec_driver_sql(sql)
def django(sql):
    from django.conf import settings
    from django.db import connection
    settings.configure(DATABASES={"default": {"ENGINE": "libdqlitepy.django", "NAME": "app.db", "OPTIONS": keys}})
    connection.cursor().execute(sql)
"""
INTERFACES = {
    "open": "db.open('app.db', autocommit=True, **keys).execute(sql)",
    "open with a marker": "db.open('marker', autocommit=True).execute(sql)",
    "asyncio": "asyncio.run(awaited(sql))",
    "SQLAlchemy": "alchemy(sql)",
    "Django": "django(sql)",
    "extension": "extension('file:app.db?vfs=dqlitepy&' + query)(sql)",
    "extension with a marker": "extension('marker')(sql)",
    "bounded read": f"extension('file:marker?read_mode=bounded:60000')({READ!r})",
}


@contextlib.contextmanager
def worker(directory, address, **keys):
    with contextlib.closing(Interpreter()) as process:
        process(f"keys, sql = {dict(keys, dir=str(directory), address=address)}, {WRITE!r}\n{PRELUDE}")
        yield process


@pytest.mark.parametrize("interface", INTERFACES)
def test_an_interface_refuses_the_stranger(scene, interface):
    with elected(scene.shop), worker(scene.shop, scene.address, timeout_ms=1000) as process:
        with pytest.raises(Raised, match=REFUSAL):
            process(INTERFACES[interface])


def test_the_list_of_the_c_function_refuses_the_stranger(scene):
    library, text = libdqlitepy._lib, ctypes.c_char_p()
    assert library.dqlitepy_directory_cluster(bytes(scene.shop), ctypes.byref(text)) == 0
    listed = text.value.decode()
    library.dqlitepy_free(text)
    tls = ["--tls-secret", "secret"] * (scene.shop / "cluster.crt").exists()
    assert listed.startswith(f"{scene.address},member=") and REFUSAL in run(*tls, listed, "app.db", WRITE).stderr


def test_a_directory_without_an_id_and_a_plain_list_trust_the_address(scene, tmp_path):
    shutil.copytree(scene.shop, tmp_path / "old", ignore=shutil.ignore_patterns("cluster-id*"))
    assert "blog post" in output(tmp_path / "old", "app.db", READ)
    assert "blog post" in output(shutil.copy(scene.shop / "cluster.yaml", scene.shop / "other.yaml"), "app.db", READ)


# Root without these rights is another user to a directory that was given away.
AS_GUEST = ["setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner,-chown"]
ANOTHER_USER = pytest.param("another user", marks=pytest.mark.needs("root"))


def give_away(directory):
    os.chmod(directory, 0o700)
    os.chown(directory, 65533, 65533)


def damage_id():
    for path in Path("shop").glob("cluster-id*"):
        path.write_text("")


def describe(name, directory, address, pinned=None):
    """Writes a marker and a configuration file, and returns the arguments that name each."""
    keys = f'dir = "{os.path.abspath(directory)}"\naddress = "{address}"\n'
    Path(name).write_text(f"dqlitepy marker 1\ndatabase = app.db\n{keys}" + f"cluster_id = {pinned}\n" * bool(pinned) + "end\n")
    Path(f"{name}.toml").write_text(keys + f'cluster-id = "{pinned}"\n' * bool(pinned))
    return [name], ["--config", f"{name}.toml"]


@pytest.mark.parametrize("fault", ["damaged", "never started", ANOTHER_USER])
def test_a_stranger_that_comes_first_is_refused_by_the_directory_or_a_pin(scene, tmp_path, fault):
    shop = shutil.copytree(scene.shop, tmp_path / "shop", ignore=shutil.ignore_patterns("cluster-id.copy"))
    own = (shop / "cluster-id").read_text().split()[0]

    def status(*words):
        tls = ["--tls-secret", "secret"] * (scene.shop / "cluster.crt").exists()
        command = [*AS_GUEST * (fault == "another user"), PROGRAM, "status", *tls, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.returncode != 0, done.stdout
        return done.stdout + done.stderr

    marker, configured = describe(tmp_path / "pinned", shop, scene.address, own)
    if fault == "damaged":
        (shop / "cluster-id").write_text("")
        for words in (*describe(tmp_path / "marker", shop, scene.address), [shop]):
            assert "cluster-id: it is damaged" in status(*words)
    else:
        (give_away if fault == "another user" else shutil.rmtree)(shop)
        assert re.search("Permission denied|no file or directory", status(shop))
        assert "not to the pinned cluster" in status(*configured)
    assert "not to the pinned cluster" in status(*marker)


# Like the shell, it runs each line of its input. Like a web server, it connects for each.
WORKER = f"""
import gc, sys, libdqlitepy as db
keys = dict(dir="shop", address=sys.argv[2], timeout_ms=3000)
{PRELUDE}
for sql in sys.stdin:
    try:
        print(list(eval(sys.argv[1])), flush=True)
    except Exception as error:
        print(error, flush=True)
    gc.collect()
"""


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("moment", ["before the first start", "serving", "damaged id", "id damaged later"])
def test_a_process_refuses_a_stranger_that_comes_later(moment):
    """Each process starts at `moment` and uses the shop. Then the blog takes the port."""
    address, processes = free_address(), {}
    marker, configured = describe("./marker", "shop", address)
    lines = {way: [sys.executable, "-c", WORKER, INTERFACES[way], address] for way in ("open", "extension")}
    for name, words in {"marker": marker, "file": configured, "directory": ["shop"]}.items():
        if name != "directory" or moment != "before the first start":
            lines[f"backup-{name}"] = [PROGRAM, "backup", "--follow", *words, f"./backup-{name}"]
            lines[f"shell-{name}"] = [PROGRAM, "--create", *words, "app.db"]
            if moment != "before the first start":  # `changes` needs an existing database.
                lines[f"changes-{name}"] = [PROGRAM, "changes", "--initial", *words, "app.db"]

    def start():
        for way, line in lines.items():
            with open(f"{way}.log", "w") as log:
                processes[way] = stack.enter_context(subprocess.Popen(line, 0, stdin=subprocess.PIPE, stdout=log, stderr=log))
            stack.callback(processes[way].kill)

    def said(way):
        return Path(f"{way}.log").read_text()

    def send(sql, is_done):
        for process in processes.values():
            with contextlib.suppress(BrokenPipeError):
                process.stdin.write(f"{sql};\n".encode())
        wait_until(lambda: all(map(is_done, lines)), 30, lambda: str({way: said(way) for way in lines if not is_done(way)}))

    os.mkdir("shop")
    with elected("shop"), contextlib.ExitStack() as stack:
        if moment == "before the first start":
            start()
            wait_until(lambda: said("backup-marker") and Path("backup-file").exists(), 30)
        with serving("shop", address):
            fill("shop", "order")
            if moment == "damaged id":
                damage_id()
            if not processes:
                start()
            send(READ, lambda way: any(Path(way).rglob("app.db*")) or "order" in said(way))
        if moment == "id damaged later":
            damage_id()
        with serving("blog", address):
            fill("blog", "blog post")
            send(WRITE, lambda way: REFUSAL in said(way))
            assert "stray" not in output("blog", "app.db", READ)
            assert [way for way in lines if "blog post" in said(way)] == []


@pytest.mark.usefixtures("isolated")
def test_a_node_that_serves_is_reached_despite_a_damaged_id():
    with serving("shop", free_address()):
        fill("shop", "order")
        damage_id()
        assert "order" in output("shop", "app.db", READ)


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("is_deleted", [False, True], ids=["kept", "deleted"])
def test_a_connection_that_outlives_its_node_waits_for_its_own_cluster(is_deleted):
    address = free_address()
    os.mkdir("shop")
    with elected("shop"), worker("shop", address, timeout_ms=2000) as process:
        # The directory has no id yet.
        process("execute = extension('file:app.db?vfs=dqlitepy&' + query)")
        with serving("shop", address):
            fill("shop", "order")
            assert process(f"execute({READ!r})") == [["order"]]
        if is_deleted:
            os.rename("shop", "gone")
        with serving("blog", address):
            fill("blog", "post")
            with pytest.raises(Raised, match=REFUSAL):
                process("execute(sql)")
        with serving("gone" if is_deleted else "shop", address):
            assert process(f"execute({READ!r})") == [["order"]]


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("named", ["shop", "{address},member=first"])
def test_a_running_backup_skips_the_stranger_and_follows_a_recovery(named):
    def stored():
        Path("copy.db").unlink(missing_ok=True)
        if run("restore", "store", "--output", "copy.db").returncode == 0:
            with contextlib.closing(sqlite3.connect("copy.db")) as copy:
                return [row for (row,) in copy.execute(READ)]

    address, log = free_address(), Path("backup.log")
    with contextlib.ExitStack() as stack:
        with serving("shop", address):
            fill("shop", "order")
            stack.enter_context(running(log, "backup", "--follow", named.format(address=address), "store"))
            wait_until(lambda: stored() == ["order"], 30, log.read_text)
        with serving("blog", address):
            fill("blog", "post")
            wait_until(lambda: REFUSAL in log.read_text(), 30, log.read_text)
        assert stored() == ["order"]
        output("recover", "shop", "--yes")
        with serving("shop", address):
            output("shop", "app.db", "INSERT INTO t VALUES ('recovered')")
            wait_until(lambda: stored() == ["order", "recovered"], 60, log.read_text)


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("named", ["shop", "./marker"])
def test_a_backup_that_starts_before_its_node_has_joined_skips_a_later_stranger(named):
    first, second, log = free_address(), free_address(), Path("backup.log")
    Path("marker").write_text(f"dqlitepy marker 1\ndir = shop\naddress = {second}\nend\n")
    with contextlib.ExitStack() as stack:
        with running("shop.log", "serve", "shop", "--address", second, "--cluster", f"{first},{second}"):
            wait_until(Path("shop/dqlite-lock").exists, 30)
            stack.enter_context(running(log, "backup", "--follow", "--timeout", "2", named, "store"))
            wait_until(log.read_text, 30)
            with serving("founder", first):
                fill("founder", "order")
                wait_until(lambda: "app.db" in run("backup", "--list", "store").stdout, 30, log.read_text)
        with serving("blog", second):
            fill("blog", "post")
            wait_until(lambda: REFUSAL in log.read_text(), 30, log.read_text)


def test_the_shop_can_leave_the_port_to_the_stranger(scene, tmp_path):
    shop = shutil.copytree(scene.shop, tmp_path / "shop")
    output("move", shop, "--address", scene.unused, "--yes")
    with serving(shop, scene.unused):
        assert "order" in output(shop, "app.db", READ)


def test_a_copy_that_was_recovered_for_a_drill_is_a_stranger(scene, tmp_path):
    drill, marker = shutil.copytree(scene.shop, tmp_path / "drill"), tmp_path / "app.db"
    output("recover", drill, "--address", scene.unused, "--yes")
    marker.write_text(f"dqlitepy marker 1\ndir = {scene.shop}\naddress = {scene.unused}\nend\n")
    with serving(drill, scene.unused):
        assert REFUSAL in run(marker, "app.db", WRITE).stderr


@contextlib.contextmanager
def three(name, addresses):
    """Yields with the third member stopped."""
    with contextlib.ExitStack() as stack:
        for number, address in enumerate(addresses):
            options = ["--cluster", ",".join(addresses), "--bootstrap", "never" if number else "force"]
            last = stack.enter_context(serving(f"{name}{number}", address, *options))
        wait_until(lambda: [it["role"] for it in members(addresses[0])] == ["voter"] * 3, 30)
        last.send_signal(signal.SIGTERM)
        last.wait(30)
        yield


@pytest.mark.usefixtures("isolated")
def test_a_member_is_not_mistaken_for_that_of_a_cluster_with_the_same_addresses():
    *addresses, new = (free_address() for _ in range(4))
    # A young node would stop at the missing member's address.
    with serving("lone", addresses[2]):
        fill("lone", "post")
    grow_older("lone", 3600)
    with three("shop", addresses), serving("lone", addresses[2]):
        with contextlib.closing(libdqlitepy.connect(addresses=addresses[2:], database="app.db")) as reader:
            reader.execute(READ).fetchall()
            done = run("sessions", "shop0")
            assert "app.db" not in done.stdout and "another cluster" in done.stderr, done
    with three("blog", addresses):
        assert REFUSAL in run("move", "shop2", "--address", new, "--yes").stderr
        assert REFUSAL in run("recover", "shop2", "--address", new, "--dry-run").stderr
        assert sorted(it["address"] for it in members("blog0")) == sorted(addresses)


TAKEN = "is the address of a member of another cluster"


@pytest.mark.usefixtures("isolated")
def test_a_new_node_without_a_list_neither_joins_nor_serves_at_a_members_address():
    *addresses, unused = (free_address() for _ in range(4))
    log = Path("blog.log")
    with three("shop", addresses):
        fill("shop0", "order")
        # Raft never connects to a spare.
        output("assign", "shop0", addresses[2], "spare", "--yes")
        # The second start must remember the refusal.
        for _ in range(2):
            with running(log, "serve", "blog", "--address", addresses[2]) as process:
                wait_until(lambda: process.poll() is not None, 30, log.read_text)
            assert process.returncode != 0 and all(it in log.read_text() for it in (TAKEN, "`cluster`", "another port"))
        assert [it["role"] for it in members("shop0") if it["address"] == addresses[2]] == ["spare"]
        os.remove("blog/replaced")
        with serving("blog", unused):
            assert "app.db" not in output("databases", "blog")


@pytest.mark.usefixtures("isolated")
def test_a_first_host_without_a_list_fails_the_check_and_founds_no_second_cluster():
    first, *others = addresses = [free_address() for _ in range(3)]
    listed, log = ["--cluster", ",".join(addresses)], Path("again.log")
    with contextlib.ExitStack() as stack:
        founder = stack.enter_context(serving("shop0", first))
        fill("shop0", "order")
        for number, address in enumerate(others, 1):
            stack.enter_context(serving(f"shop{number}", address, *listed))
        wait_until(lambda: [it["role"] for it in members(first)] == ["voter"] * 3, 30)
        done = run("status", "--check", "shop1")
        assert done.returncode != 0 and f"{first} lists no other member" in done.stdout + done.stderr
        founder.kill()
        founder.wait()
        with running(log, "serve", "new disk", "--address", first) as process:
            wait_until(lambda: process.poll() is not None, 30, log.read_text)
        assert TAKEN in log.read_text()
        with serving("empty again", first, *listed):
            wait_until(lambda: run("status", "--check", "empty again").returncode == 0, 30)
            assert "order" in output("empty again", "app.db", READ)


def grow_older(directory, seconds):
    """Moves the record of the founding back. None removes it, as in a directory of 0.10."""
    file = Path(directory, "cluster-id")
    [(line, founded)] = re.findall(r"(founded (\d+)\n)", text := file.read_text())
    file.with_suffix(".copy").unlink()
    file.write_text(text.replace(line, "" if seconds is None else f"founded {int(founded) - seconds}\n"))


def leave_directories(addresses):
    """Runs a cluster, backs it up and kills all members. Returns the option with its list."""
    listed = ["--cluster", ",".join(addresses)]
    with contextlib.ExitStack() as stack:
        for number, address in enumerate(addresses):
            stack.enter_context(running(f"old{number}.log", "serve", f"old{number}", "--address", address, *listed))
        wait_until(lambda: run("status", "--check", listed[1]).returncode == 0, 30)
        fill("old0", "old")
        output("backup", "old0", "store")
    return listed


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize(("size", "is_rebuilt"), [(3, False), (3, True), (2, False), (2, True)])
def test_a_service_yields_only_to_a_cluster_that_may_be_in_use(size, is_rebuilt):
    addresses, log = [free_address() for _ in range(size)], Path("new.log")
    listed = leave_directories(addresses)
    with contextlib.ExitStack() as stack:

        def boot(number):
            stack.enter_context(running(f"old{number}.log", "serve", f"old{number}", *listed))

        service = stack.enter_context(serving("new", addresses[0], *["--restore-from", "store"] * is_rebuilt))
        output("--create", "new", "app.db", "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES ('new')")
        boot(1)
        if size == 3 or is_rebuilt:
            wait_until(lambda: "this node continues" in log.read_text(), 30, log.read_text)
            output("new", "app.db", WRITE)
        if size == 3:
            boot(2)
            wait_until(lambda: "old" in run("old1", "app.db", READ).stdout, 30)
            said = run("status", "--check", "old1").stderr
            assert "lists no other member" not in said
        if is_rebuilt and size == 2:
            assert output("new", "app.db", READ).split() == ["old", "new", "stray"] and not Path("new/replaced").exists()
        else:
            wait_until(lambda: service.poll() is not None, 30, log.read_text)
            assert TAKEN in log.read_text()


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize(("size", "age"), [(3, 0), (3, 3600), (2, 3600)])
def test_only_a_young_service_yields_to_members_that_cannot_elect_without_it(size, age):
    addresses, log = [free_address() for _ in range(size)], Path("new.log")
    options = ["--cluster", ",".join(addresses), "--voters", "1", "--standbys", "0"]
    with contextlib.ExitStack() as stack:
        for number, address in enumerate(addresses):
            stack.enter_context(running(f"old{number}.log", "serve", f"old{number}", "--address", address, *options))
        wait_until(lambda: all(" serves " in Path(f"old{it}.log").read_text() for it in range(size)), 30)
        assert [it["role"] for it in members("old0")] == ["voter", *["spare"] * (size - 1)]
        wait_until(lambda: addresses[-1] in Path("old1/cluster.yaml").read_text(), 30)
    with serving("new", addresses[0]) as service:
        fill("new", "new")
        grow_older("new", age)
        with running("old1.log", "serve", "old1", *options):
            wait_until(lambda: TAKEN in log.read_text() or "this node continues" in log.read_text(), 30, log.read_text)
            if age:
                assert TAKEN not in log.read_text() and output("new", "app.db", READ) == "new\n"
            else:
                assert TAKEN in log.read_text() and service.wait(30) != 0


@pytest.mark.usefixtures("isolated")
@pytest.mark.every_case
@pytest.mark.parametrize(("size", "past"), [(3, "young"), (2, "young"), (3, "old"), (3, "no record"), (2, "rebuilt")])
def test_a_restart_does_not_make_a_second_cluster_permanent(size, past):
    """The first host has lost its disk and has no list. Its script runs a migration, and then the server."""
    addresses, log = [free_address() for _ in range(size)], Path("new.log")
    listed = leave_directories(addresses)
    with serving("migrated", addresses[0], *["--restore-from", "store"] * (past == "rebuilt")):
        output("--create", "migrated", "app.db", "CREATE TABLE new(a)")
    # The copy renews the times of all files.
    shutil.copytree("migrated", "new", copy_function=shutil.copy)
    if past in ("old", "no record"):
        grow_older("new", 3600 if past == "old" else None)
    with contextlib.ExitStack() as stack:
        service = stack.enter_context(serving("new", addresses[0]))
        output("status", "--check", "new")
        for number in range(1, size):
            stack.enter_context(running(f"old{number}.log", "serve", f"old{number}", *listed))
        if past == "young":
            wait_until(lambda: service.poll() is not None, 30, log.read_text)
            assert TAKEN in log.read_text()
            return
        if size == 3:
            wait_until(lambda: "old" in run("old1", "app.db", READ).stdout, 30)
        wait_until(lambda: "this node continues" in log.read_text(), 30, log.read_text)
        done = run("status", "--check", "new")
        assert done.returncode != 0 and "another running cluster has a member at that address" in done.stdout + done.stderr
        output("new", "app.db", "INSERT INTO new VALUES (1)")


@pytest.mark.usefixtures("isolated")
def test_a_duplicate_cluster_stays_stopped_until_the_operator_decides():
    """The first host loses its disk and is forced to found a cluster. A fourth host joins it, and then the old members return."""
    *addresses, fourth = (free_address() for _ in range(4))
    options = [*leave_directories(addresses), "--network-latency-ms", "80"]
    keys = {"cluster": options[1], "network_latency_ms": 80, "timeout_ms": 3000}

    def refusal():
        try:
            host("execute(sql)")
        except Raised as error:
            return "there are two clusters" in str(error) and str(error)

    def is_listening(address):
        with socket.socket() as probe:
            return probe.connect_ex(host_and_port(address)) == 0

    with contextlib.ExitStack() as stack:
        host = stack.enter_context(worker("new", addresses[0], bootstrap="force", **keys))
        host("execute = db.open('app.db', autocommit=True, **keys).execute; execute('CREATE TABLE t(a)')")
        stack.enter_context(serving("fourth", fourth, *options))
        wait_until(lambda: [it["role"] for it in members("new")] == ["voter"] * 2, 30)
        for number in (1, 2):
            stack.enter_context(running(f"old{number}.log", "serve", f"old{number}", *options))
        said = wait_until(refusal, 60)
        assert Path("new/replaced").exists() and not is_listening(addresses[0])
        assert all(it in said for it in ("extract", "is obsolete", "new/replaced"))
        output("old1", "app.db", "INSERT INTO t VALUES ('still served')")

    # The old cluster is down now, so only the record can stop these starts.
    with worker("new", addresses[0], **keys) as host, pytest.raises(Raised, match="there are two clusters"):
        host(INTERFACES["open"])
    done = run("serve", "new", *options)
    assert done.returncode != 0 and "there are two clusters" in done.stderr
    for name in ("new", "fourth"):
        Path(name, "replaced").unlink(missing_ok=True)
    with running("new.log", "serve", "new", *options), serving("fourth", fourth, *options):
        output("new", "app.db", WRITE)


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("loses_id", [False, True])
def test_a_node_that_was_forced_once_restarts_without_the_hosts_before_it(loses_id):
    first, second = free_address(), free_address()
    listed = ["--cluster", f"{first},{second}"]
    with serving("shop", second, *listed, "--bootstrap", "force") as process:
        fill("shop", "order")
        if loses_id:
            damage_id()
            process.terminate()
            process.wait(30)
    with serving("shop", second, *listed):
        assert "order" in output("shop", "app.db", READ)


@pytest.mark.usefixtures("isolated")
@pytest.mark.parametrize("kind", [11, 203], ids=["CONNECT", "PULSE"])
def test_a_member_of_another_cluster_with_the_same_id_and_address_gets_no_raft_connection(kind):
    addresses = [free_address() for _ in range(3)]

    def is_admitted(*word):
        text = addresses[2].encode()
        body = struct.pack("<Q", stopped) + text + bytes(8 - len(text) % 8) + struct.pack(f"<{len(word)}Q", *word)
        with socket.create_connection(host_and_port(addresses[0])) as peer:
            peer.sendall(struct.pack("<QIBBH", 1, len(body) // 8, kind, 0, 0) + body)
            # The listener takes requests in turn, so it has decided when a later client gets an answer.
            members(addresses[0])
            return not select.select([peer], [], [], 0.2)[0]

    with three("shop", addresses):
        [stopped] = [int(it["id"]) for it in members("shop0") if it["address"] == addresses[2]]
        own = int(Path("shop0/cluster-id").read_text()[16:32], 16)
        assert [is_admitted(own ^ 1), is_admitted(own), is_admitted(0), is_admitted()] == [False, True, True, True]


@pytest.mark.usefixtures("isolated")
def test_a_copy_of_a_lone_directory_does_not_pass_for_the_original():
    address, shop, log = free_address(), "sh,op%2C", Path("backup.log")
    with contextlib.ExitStack() as stack:
        with serving(shop, address):
            fill(shop, "order")
            marker, configured = describe("./marker", shop, address)
            stack.enter_context(running(log, "backup", "--follow", shop, "followed"))
            wait_until(lambda: "app.db" in run("backup", "--list", "followed").stdout, 30, log.read_text)
        shutil.copytree(shop, "copy")
        with serving("copy", address):
            for words in (
                [shop, "app.db", WRITE],
                [*marker, "app.db", WRITE],
                ["status", "--check", shop],
                ["status", "--check", *configured],
                ["backup", shop, "store"],
                ["restore", shop, "followed", "--yes"],
            ):
                done = run(*words)
                assert done.returncode != 0 and "is a copy of the other" in done.stdout + done.stderr, (words, done)
            wait_until(lambda: "is a copy of the other" in log.read_text(), 30, log.read_text)
            assert "stray" not in output("copy", "app.db", READ)


@pytest.mark.needs("root")
@pytest.mark.usefixtures("isolated")
def test_a_process_that_cannot_read_the_id_refuses_unless_it_has_a_pin():
    address = free_address()
    with serving("shop", address):
        fill("shop", "order")
    own = Path("shop/cluster-id").read_text().split()[0]
    marker, configured = describe("./marker", "shop", address)
    give_away("shop")

    def said(*command):
        done = subprocess.run([*AS_GUEST, *command], input=WRITE, capture_output=True, text=True, timeout=60)
        return done.stdout + done.stderr

    with serving("blog", address):
        fill("blog", "post")
        for way in ("open", "extension"):
            assert re.search(
                "cannot read the cluster's id|unable to open", said(sys.executable, "-c", WORKER, INTERFACES[way], address)
            )
        for words in (marker, configured):
            assert re.search("cannot read the cluster's id|Permission denied", said(PROGRAM, *words, "app.db", WRITE))
        pinned = WORKER.replace("timeout_ms=3000", f"cluster_id={own!r}")
        assert "not to the pinned cluster" in said(sys.executable, "-c", pinned, INTERFACES["open"], address)
        assert "stray" not in output("blog", "app.db", READ)


@pytest.mark.usefixtures("isolated")
def test_a_command_with_the_directory_of_a_waiting_node_leads_to_the_absent_host():
    *present, absent = addresses = [free_address() for _ in range(3)]
    Path("empty").mkdir()
    with contextlib.ExitStack() as stack:
        for name, address in zip(("first", "second"), present, strict=True):
            stack.enter_context(running(f"{name}.log", "serve", name, "--address", address, "--cluster", ",".join(addresses)))
            wait_until(lambda name=name: absent in Path(f"{name}.log").read_text(), 30)
        for directory in ("./first", "./empty", "./second"):
            assert "its log names" in run("--timeout", "1", directory, "app.db", READ).stderr
