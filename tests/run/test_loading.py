"""Each kind of program that docs/using/run.md lists for `run` reaches the replicated database, and others are not disturbed."""

import sys
from pathlib import Path

import pytest
from support import ROOT

from .hosts import PROGRAMS, execute, is_placeholder, need

SQL = "CREATE TABLE t(a); INSERT INTO t VALUES (7)"
NODE_22 = PROGRAMS / "nodejs/22/bin/node"
MODULES = ROOT / "build/recipes/node/node_modules"
DEBIAN = PROGRAMS / "debian/usr"
LONG = pytest.mark.long

# Each of these takes a folder to build in, and returns the command that runs SQL on the file that is appended to it.


def python(code, *before):
    return ["env", *before, sys.executable, "-c", f"import sys; path, sql = sys.argv[1], {SQL!r}\n{code}"]


def python_package(code):
    need(PROGRAMS / "python/complete")
    return python(f"sys.path.append({str(PROGRAMS / 'python')!r})\n{code}")


def compiled(folder, source, *options):
    need("cc", Path("/usr/include/sqlite3.h"))
    (folder / "main.c").write_text(source)
    execute("cc", folder / "main.c", "-o", folder / "main", *options)
    return [folder / "main"]


C_PROGRAM = f"""
#include <sqlite3.h>
int main(int count, char **words) {{
    sqlite3 *db;
    /* This fails once SQLite is initialized. */
    if (sqlite3_config(SQLITE_CONFIG_SERIALIZED)) return 3;
    if (sqlite3_open(":memory:", &db) || sqlite3_close(db) || sqlite3_shutdown()) return 4;
    return sqlite3_open(words[count - 1], &db) || sqlite3_exec(db, "{SQL}", 0, 0, 0) || sqlite3_close(db);
}}
"""


def tool(*command):
    need(command[0])
    return command


def better_sqlite3(_):
    need("node", MODULES / "better-sqlite3/build/Release/better_sqlite3.node")
    return ["node", "-e", f"new (require('{MODULES}/better-sqlite3'))(process.argv[1]).exec('{SQL}')"]


def java(folder, *jars):
    need("java", "javac", *jars)
    (folder / "Main.java").write_text(f"""
        public class Main {{ public static void main(String[] words) throws Exception {{
            try (var db = java.sql.DriverManager.getConnection("jdbc:sqlite:" + words[0])) {{
                db.createStatement().executeUpdate("{SQL}");
            }}
        }} }}""")
    execute("javac", folder / "Main.java")
    return ["java", "-Xcheck:jni", "-cp", ":".join(map(str, [folder, *jars])), "Main"]


def debians_java(folder):
    first, *rest = java(folder, Path("/usr/share/java/sqlite-jdbc.jar"))
    return [first, "-Djava.library.path=" + ":".join(map(str, Path("/usr/lib").glob("*/jni"))), *rest]


def go(folder):
    need("go", Path("/usr/share/gocode/src/github.com/mattn/go-sqlite3"))
    (folder / "main.go").write_text(f"""package main
        import ("database/sql"; "os"; _ "github.com/mattn/go-sqlite3")
        func main() {{ db, _ := sql.Open("sqlite3", os.Args[1]); if _, err := db.Exec("{SQL}"); err != nil {{ panic(err) }} }}""")
    debian = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOCACHE": ROOT / "build/recipes/go", "CGO_ENABLED": 1}
    execute("go", "build", "-tags", "libsqlite3", "main.go", cwd=folder, **debian)
    return [folder / "main"]


CTYPES = """
import ctypes
library, db = ctypes.CDLL("libsqlite3.so.0"), ctypes.c_void_p()
sys.exit(library.sqlite3_open(path.encode(), ctypes.byref(db)) or library.sqlite3_exec(db, sql.encode(), None, None, None))
"""
APSW = """
import apsw, apsw.bestpractice
apsw.Connection(':memory:').close()
apsw.shutdown()
apsw.config(apsw.SQLITE_CONFIG_MEMSTATUS, 0)
apsw.bestpractice.apply(apsw.bestpractice.recommended)
apsw.Connection(path).execute(sql)
"""
NODE_SQLITE = f"new DatabaseSync(process.argv[1]).exec('{SQL}')"
KINDS = {
    "sqlite3": lambda _: python("import sqlite3; sqlite3.connect(path).executescript(sql)"),
    # As with a Python that contains its SQLite.
    "sqlite3_by_the_hook": lambda _: tool(
        "/usr/bin/python3", "-c", f"import sys, sqlite3; sqlite3.connect(sys.argv[1]).executescript({SQL!r})"
    ),
    "ctypes": lambda _: python(CTYPES),
    "apsw": lambda _: python_package(APSW),
    "pysqlite3": lambda _: python_package(
        "import sqlite3, pysqlite3; sqlite3.connect(':memory:'); pysqlite3.connect(path).executescript(sql)"
    ),
    "c": lambda folder: compiled(folder, C_PROGRAM, "-lsqlite3"),
    "pdo": lambda _: tool("php", "-r", f'(new PDO("sqlite:$argv[1]"))->exec("{SQL}");'),
    "ruby": lambda _: tool("ruby", "-rsqlite3", "-e", f'SQLite3::Database.new(ARGV[0]).execute_batch("{SQL}")'),
    # As with the gem's own builds, which contain their SQLite.
    "ruby_by_the_hook": lambda folder: KINDS["ruby"](folder),
    "ruby_require_by_the_hook": lambda _: tool(
        "ruby", "-e", f'require "sqlite3"; SQLite3::Database.new(ARGV[0], results_as_hash: true).execute_batch("{SQL}")'
    ),
    "better_sqlite3": better_sqlite3,
    "node_sqlite": lambda _: tool(NODE_22, "-e", f"const {{ DatabaseSync }} = require('node:sqlite'); {NODE_SQLITE}"),
    "node_sqlite_import": lambda _: tool(
        NODE_22, "--input-type=module", "-e", f"import {{ DatabaseSync }} from 'node:sqlite'; {NODE_SQLITE}"
    ),
    "xerial": lambda folder: java(folder, PROGRAMS / "xerial/sqlite-jdbc.jar", DEBIAN / "share/java/slf4j-api.jar"),
    "debians_xerial": debians_java,
    "go": go,
}


@pytest.mark.parametrize("kind", [pytest.param(it, marks=LONG) if it in ("debians_xerial", "go") else it for it in KINDS])
def test_the_database_is_replicated(kind, shared, tmp_path):
    before = ["env", "-u", "LD_PRELOAD"] if kind.endswith("by_the_hook") else []
    done = shared.attach(*before, *KINDS[kind](tmp_path), f"{kind}.db")
    assert "dqlitepy" not in done.stderr and "WARNING" not in done.stdout
    assert is_placeholder(shared.folder / f"{kind}.db") and not (shared.folder / f"{kind}.db.original").exists()
    assert shared.rows(f"{kind}.db") == ["7"]


def test_processes_without_sqlite_are_not_affected(shared, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("print('own hook')")
    code = (
        "import sys, sitecustomize; print(sys.path, sitecustomize.__file__, 'libdqlitepy.so' in open('/proc/self/maps').read())"
    )
    plain = execute(sys.executable, "-c", code, PYTHONPATH=tmp_path)
    attached = shared.attach(sys.executable, "-c", code, PYTHONPATH=tmp_path)
    assert (attached.stdout, attached.stderr) == (plain.stdout, "")
    need(NODE_22)
    code = "console.log(require('fs').readFileSync('/proc/self/maps', 'utf8').includes('libdqlitepy.so'))"
    attached = shared.attach(NODE_22, "-e", code)
    assert (attached.stdout, attached.stderr) == ("false\n", "")


@pytest.mark.parametrize("name", ["libplugin.so", "libsqlite-plugin.so", "$ORIGIN/plugins/libplugin.so"])
def test_dlopen_keeps_the_callers_search_path(name, shared, tmp_path):
    (tmp_path / "plugins").mkdir()
    compiled(tmp_path, "int plugin;", "-shared")[0].rename(tmp_path / "plugins" / Path(name).name)
    source = f"""
        #include <dlfcn.h>
        int main(void) {{ return !dlopen("{name}", RTLD_NOW) || dlerror() || dlopen("./missing.so", RTLD_NOW) || !dlerror(); }}"""
    shared.attach(*compiled(tmp_path, source, "-ldl", "-Wl,--enable-new-dtags,-rpath,$ORIGIN/plugins"))


def test_threads_and_forks_open_at_once(shared):
    code = """
import os, threading
from _sqlite3 import connect
def write():
    with connect("many.db", timeout=600, isolation_level="IMMEDIATE") as db:
        db.execute("CREATE TABLE IF NOT EXISTS t(a)")
        db.execute("INSERT INTO t VALUES (1)")
children = [os.fork(), os.fork()]
threads = [threading.Thread(target=write) for _ in range(4)]
[thread.start() for thread in threads], [thread.join() for thread in threads]
for _ in range(2 if all(children) else 1 if children[1] else 0):
    assert os.wait()[1] == 0
"""
    # -E leaves the hook out, so the threads race for the first sqlite3_open.
    assert shared.attach(sys.executable, "-E", "-c", code).stderr == ""
    assert len(shared.rows("many.db")) == 16


def test_a_static_program_is_refused_before_anything_starts(host, tmp_path):
    need(next(Path("/usr/lib").glob("*/libsqlite3.a"), Path("libsqlite3.a")))
    static = compiled(tmp_path, C_PROGRAM, "-static", "-lsqlite3", "-lm")
    done = host.once(program=[*static, "app.db"], check=False)
    assert done.returncode == 78 and "linked statically" in done.stderr and "What to do" in done.stderr
    assert not host.dir.exists() and not (host.folder / "app.db").exists()

    # A static launcher has no SQLite, and passes the environment on.
    source = "#include <unistd.h>\nint main(int count, char **words) { return execvp(words[1], words + 1); }"
    host.once(program=[*compiled(tmp_path, source, "-static"), "sqlite3", "app.db", SQL])
    assert is_placeholder(host.folder / "app.db")
