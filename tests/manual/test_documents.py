"""Every code sample in the documents runs as it is written there.

All Python samples of a document are pasted one after another into one program, and so are its C samples. Each SQL
sample is a script. They keep their addresses, in a network of their own; only /tmp/ and /var/ become the test's folder. The
library is where the README says that it may be installed.
"""

import os
import re
import subprocess
import sys

import pytest
import support
from support import LIBRARY, ROOT

import libdqlitepy as db

tomllib = pytest.importorskip("tomllib" if sys.version_info >= (3, 11) else "tomli")

DOCUMENTS = [ROOT / "README.md", *sorted((ROOT / "docs").glob("*/*.md"))]

# A network without others, and a /usr/local/lib that has the library too. $1 is the folder with it.
SANDBOX = """
ip link set lo up && mount -t overlay overlay -o "lowerdir=$1:/usr/local/lib" /usr/local/lib || exit 77
shift
exec "$@"
"""


def samples(document, language):
    return re.findall(rf"```{language}\n(.*?)```", document.read_text(), re.DOTALL)


def having(language):
    # The job queue of service.md needs a running service, which tests/program/test_job_queue.py provides.
    found = [document for document in DOCUMENTS if samples(document, language) and document.name != "service.md"]
    return pytest.mark.parametrize("document", found, ids=lambda document: document.name)


@pytest.fixture
def run(tmp_path):
    """Runs a command as a user who has installed the library, and returns what it prints."""
    installed = tmp_path / "usr-local-lib"
    installed.mkdir()
    for name in ("libdqlitepy.so", "libdqlitepy.so.0"):  # programs are linked by the first and loaded by the second
        (installed / name).write_bytes(LIBRARY.read_bytes())
    environment = {name: value for name, value in os.environ.items() if name != "DQLITEPY_LIBRARY"}
    environment["PYTHONPATH"] = f"{ROOT}/bindings/python:{tmp_path}"
    # As pip writes it, so that SQLAlchemy finds the dialect.
    (tmp_path / "libdqlitepy-0.dist-info").mkdir()
    points = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"].get("entry-points", {})
    lines = [line for group, names in points.items() for line in (f"[{group}]", *(f"{n} = {of}" for n, of in names.items()))]
    (tmp_path / "libdqlitepy-0.dist-info/entry_points.txt").write_text("\n".join(lines))
    unshare = ["unshare", "-n", "-m", *([] if os.geteuid() == 0 else ["-r"])]

    def run(*command):
        command = [*unshare, "sh", "-c", SANDBOX, "sh", installed, *command]
        result = subprocess.run(
            command, check=False, capture_output=True, text=True, timeout=240, cwd=tmp_path, env=environment
        )
        if result.returncode == 77 or "unshare" in result.stderr:
            pytest.skip(f"needs namespaces: {result.stderr.strip()}")
        assert (result.returncode, result.stderr) == (0, "")
        return result.stdout

    return run


def placed(sample, tmp_path):
    return re.sub(r"/(tmp|var)/", f"{tmp_path}/", sample)


def check_output(sample, printed):
    """What a sample says in comments behind its print calls is what they print."""
    for line in re.findall(r"print.*# ([\[{r].*)$", sample, re.MULTILINE):
        assert line in printed
    for line in re.findall(r"\b(?:printf|puts)\(.*/\* (.*) \*/$", sample, re.MULTILINE):
        assert line in printed.splitlines()


@having("python")
def test_python(document, run, tmp_path):
    pasted = placed("\n".join(samples(document, "python")), tmp_path)
    check_output(pasted, run(sys.executable, "-c", pasted))


@having("c")
def test_c(document, run, tmp_path):
    source, program = tmp_path / "sample.c", tmp_path / "sample"
    source.write_text(placed("\n".join(samples(document, "c")), tmp_path))
    where = [f"-I{ROOT}/include", f"-L{tmp_path}/usr-local-lib", "-Wl,-rpath,/usr/local/lib"]
    run("cc", "-Wall", "-Wextra", "-Werror", *where, source, "-ldqlitepy", "-o", program)
    check_output(source.read_text(), run(program))


def test_the_c_program_of_the_readme_builds_in_a_checkout_and_prints_its_errors(run, tmp_path):
    readme = ROOT / "README.md"
    (sample,) = samples(readme, "c")
    (command,) = re.findall(r"^    (cc .*)", readme.read_text(), re.MULTILINE)
    for folder in ("include", "target"):
        (tmp_path / folder).symlink_to(ROOT / folder)
    (tmp_path / "app.c").write_text(sample.replace("INTO note", "INTO missing"))
    assert re.fullmatch(r"a.out: SQLITE_ERROR: .*no such table: missing.*\n1\n", run("sh", "-c", f"{command} 2>&1; echo $?"))


@having("sql")
def test_sql(document, tmp_path):
    with db.Node(support.free_address(), tmp_path / "node") as node:
        connection = db.connect(node=node, autocommit=True)
        for sample in samples(document, "sql"):
            for statement, comment in re.findall(r"(.*?);(?: *-- (.*))?\n", sample, re.DOTALL):
                rows = connection.cursor().execute(statement)
                if comment:
                    assert str(rows.fetchone()[0]) == comment
        connection.close()


def test_getting_started_can_be_repeated(run, tmp_path):
    for _ in range(2):
        test_python(ROOT / "docs/using/getting-started.md", run, tmp_path)
        test_c(ROOT / "docs/using/c.md", run, tmp_path)


def test_every_backup_has_a_restore():
    pairs = [("dump(", ("load_file(", "restore(")), ("dqlitepy_session_dump", ("dqlitepy_session_load_file", "_session_restore"))]
    for document in DOCUMENTS:
        for language in ("python", "c"):
            text = "\n".join(samples(document, language))
            for backup, restore in pairs:
                assert (backup in text) == any(name in text for name in restore), f"{document.name}: {backup} without {restore}"
