"""Each recipe of docs/using/extension.md runs as it is written there, and its row reaches the replicated database."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
import support
from support import ROOT
from support.harness import voters
from support.tools import need

from .hosts import marker

TOOLS = ROOT / "build/recipes"
LIBRARY = Path(os.environ["DQLITEPY_LIBRARY"]).resolve()
CHAPTER = (ROOT / "docs/using/extension.md").read_text().partition("\n## Load it in your language\n")[2]
SECTIONS = re.split(r"^### (.*)\n", CHAPTER, flags=re.MULTILINE)[1:]
RECIPES = {
    title: code
    for title, text in zip(SECTIONS[::2], SECTIONS[1::2], strict=True)
    for code in re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)
}
FIND_LIBRARY = RECIPES.pop("Where the library is")


def run(command, folder, **variables):
    environment = {**os.environ, **{name: str(value) for name, value in variables.items()}}
    result = subprocess.run(
        command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def saved(path, code):
    path.parent.mkdir(exist_ok=True)
    path.write_text(code)
    return path


# Each of these builds a recipe in a folder, and returns the command that runs it.


def python(code, folder):
    return [sys.executable, "-c", code]


def nodejs(code, folder):
    modules = TOOLS / "node/node_modules"
    need("better-sqlite3")
    return ["env", f"NODE_PATH={modules}", "node", saved(folder / "main.js", code)]


def java(code, folder):
    driver = Path("/usr/share/java/sqlite-jdbc.jar")
    need("java", "javac", driver)
    run(["javac", saved(folder / "Main.java", code)], folder)
    # Only Debian's own Java looks for the driver's native part in Debian's folder.
    native = ":".join(map(str, Path("/usr/lib").glob("*/jni")))
    return ["java", f"-Djava.library.path={native}", "-cp", f"{folder}:{driver}", "Main"]


def go(code, folder):
    need("go", Path("/usr/share/gocode/src/github.com/mattn/go-sqlite3"))
    debian = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOCACHE": TOOLS / "go", "CGO_ENABLED": 1}
    run(["go", "build", "-tags", "libsqlite3", saved(folder / "main.go", code)], folder, **debian)
    return [folder / "main"]


def ruby(code, folder):
    need("ruby")
    return ["ruby", saved(folder / "main.rb", code)]


def php(code, folder):
    need("php")
    return ["sh", "-c", 'php -d sqlite3.extension_dir="$LD_LIBRARY_PATH" "$0"', saved(folder / "main.php", code)]


def rust(code, folder):
    need(TOOLS / "rust", Path("/usr/include/sqlite3.h"))
    saved(TOOLS / "rust/src/main.rs", code)
    run([ROOT / "scripts/cargo", "build", "--quiet", "--offline"], TOOLS / "rust", CARGO_TARGET_DIR=TOOLS / "rust/target")
    return [TOOLS / "rust/target/debug/recipe"]


def shell(code, folder):
    need("sqlite3")
    return ["sh", "-c", code]


BUILDERS = {
    "Python": python,
    "SQLAlchemy": python,
    "Node.js": nodejs,
    "Java": java,
    "Go": go,
    "Ruby": ruby,
    "PHP": php,
    "Rust": rust,
    "The sqlite3 shell": shell,
}


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The environment of a user who has the wheel's files, and has followed the document to find the library in them."""
    site = tmp_path_factory.mktemp("site")
    shutil.copytree(ROOT / "bindings/python/libdqlitepy", site / "libdqlitepy")
    shutil.copy(LIBRARY, site / "libdqlitepy/libdqlitepy.so.0")
    variables = {"PYTHONPATH": f"{site}:{TOOLS}/python", "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    folder = run(["sh", "-c", FIND_LIBRARY + "printenv LD_LIBRARY_PATH"], site, **variables).strip()
    return {**variables, "LD_LIBRARY_PATH": folder}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with voters(tmp_path_factory.mktemp("cluster"), 3) as members:
        yield members.addresses


@pytest.fixture
def run_on_marker(installed, tmp_path):
    """Runs a command in a folder that has only the marker app.db, and checks that it adds only the marker's trace."""
    folder = tmp_path / "program"
    folder.mkdir()

    def run_on_marker(command, **settings):
        before = marker(folder / "app.db", database=tmp_path.name, **settings).read_bytes()
        printed = run(command, folder, **installed)
        files = [file for file in folder.iterdir() if file.name != ".app.db.dqlitepy"]
        assert {file.name: file.read_bytes() for file in files} == {"app.db": before}
        return printed

    return run_on_marker


def select(addresses, database, sql):
    with closing(libdqlitepy.connect(addresses=addresses, database=database, autocommit=True)) as session:
        return session.execute(sql).fetchall()


def test_each_code_block_is_run():
    assert RECIPES.keys() == BUILDERS.keys()
    assert CHAPTER.count("```") == 2 * len([FIND_LIBRARY, *RECIPES])


@pytest.mark.parametrize("title", BUILDERS)
def test_recipe(title, cluster, run_on_marker, tmp_path):
    command = BUILDERS[title](RECIPES[title], tmp_path)

    run_on_marker(command, cluster=",".join(cluster))
    assert select(cluster, tmp_path.name, "SELECT text FROM notes") == [("hello",)]

    # Now the node runs inside the language's runtime. The second process starts from the first one's data.
    address, data = support.free_address(), tmp_path / "data"
    for _ in range(2):
        run_on_marker(command, address=address, dir=data)
    with libdqlitepy.Node(address, data):
        assert select([address], tmp_path.name, "SELECT text FROM notes") == [("hello",)] * 2


VECTORS = """
import sqlite3, sys, libdqlitepy, sqlite_vec
libdqlitepy.register_vfs()
db = sqlite3.connect("app.db")
db.enable_load_extension(True)
sqlite_vec.load(db)
for sql in sys.argv[1:]:
    print(*db.execute(sql), end="")
db.commit()
"""


@pytest.mark.long
def test_sqlite_vec(cluster, run_on_marker, tmp_path):
    need(TOOLS / "python/sqlite_vec")
    check = "import sqlite3; sqlite3.Connection.load_extension"
    pythons = [path for path in (sys.executable, "/usr/bin/python3") if shutil.which(path)]
    able = [path for path in pythons if subprocess.run([path, "-c", check], capture_output=True).returncode == 0]
    if not able:
        pytest.skip("no Python here has sqlite3.Connection.load_extension, which sqlite-vec needs")

    def in_new_process(*statements):
        return run_on_marker([able[0], "-c", VECTORS, *statements], cluster=",".join(cluster))

    in_new_process(
        "CREATE VIRTUAL TABLE points USING vec0(position float[2])",
        "INSERT INTO points(rowid, position) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000) "
        "SELECT i, json_array(i, -i) FROM n",
        "DELETE FROM points WHERE rowid = 1501",
    )
    nearest = "SELECT rowid FROM points WHERE position MATCH '[1500.2, -1500.2]' AND k = 3 ORDER BY distance"
    assert in_new_process(nearest) == "(1500,) (1499,) (1502,)"
    assert in_new_process("PRAGMA integrity_check") == "('ok',)"
    # A session lacks the module, but can read the ordinary tables in which the module keeps its data.
    assert select(cluster, tmp_path.name, "SELECT count(*) FROM points_rowids") == [(1999,)]
