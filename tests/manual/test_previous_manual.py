"""Each sample of the previous release's manual works with the present product, or fails at once and has an upgrade step.

That release's own tests run the samples, with its header and its examples. Its commands that start members run here.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest
from support import BUSY, LIBRARY, PROGRAM, ROOT
from support.corrections import copy_dqlitepy
from support.releases import needs_earlier

pytestmark = [pytest.mark.long, needs_earlier, pytest.mark.needs("git", "root", "fuse", "networks")]

# For each refusal: its message, the pages whose commands get it, and the upgrade step as a change of such a command.
# An entry looks like "has no certificate": ("run storage", ("dqlitepy ", "DQLITEPY_REQUIRE_TLS=no dqlitepy ")).
BREAKS = {}
# The previous release's tests that take their code from its manual or its examples. Cargo would build the recipe for Rust in
# a folder that the present tests use too.
SAMPLES = [
    "tests/manual/test_documents.py",
    "tests/manual/test_examples.py",
    "tests/manual/test_walkthroughs.py -k once",
    "tests/manual/test_binding_examples.py -k test_transactions_outlive",
    "tests/extension/test_recipes.py -k test_recipe[ --deselect tests/extension/test_recipes.py::test_recipe[Rust]",
    "bindings/python/tests/test_document.py",
    "bindings/go/tests/test_go.py -k sample_of_the_guide",
    "bindings/node/tests/test_node.py -k samples_of_the_guide",
    "tests/program/test_total_loss.py -k recipe_for_serve",
    "tests/program/test_backup.py -k manual",
]
# Starts the command $1 on each of the hosts $2, and succeeds when they serve. The end of the namespaces ends them.
HOSTS = """
ip link set lo up && dqlitepy secret secret > /dev/null || exit
for n in $2; do
  mkdir -p host$n/folder && ip address add 10.0.0.$n/32 dev lo || exit
  (cd host$n && eval "$1") &
done
[[ $1 != *--tls-secret* ]] || export DQLITEPY_TLS_SECRET=secret
until [ -e ran ]; do [[ $1 = *' serve '* ]] && dqlitepy status 10.0.0.$n:9001 &> /dev/null && touch ran || sleep 0.2; done &
wait -n
test -e ran
"""


@pytest.fixture(scope="module")
def previous(tmp_path_factory):
    """The previous release's sources, with the present library, program, wheel, and packages for Go and Node.js."""
    tree = tmp_path_factory.mktemp("previous")
    commit = os.path.basename(subprocess.check_output([ROOT / "scripts/build-released", "--folder"], text=True).strip())
    subprocess.run(["tar", "-xC", tree], input=subprocess.check_output(["git", "archive", commit], cwd=ROOT), check=True)
    for package in list((tree / "bindings/python").glob("libdqlitepy*")):
        shutil.rmtree(package)
    for package in (ROOT / "bindings/python").glob("libdqlitepy*"):
        shutil.copytree(package, tree / "bindings/python" / package.name)
    # These helpers install the packages from ROOT.
    for helper in (tree / "tests/support/go.py", tree / "tests/support/nodejs.py"):
        text, count = re.subn(r"^PACKAGE = ", f"ROOT = Path({str(ROOT)!r})\nPACKAGE = ", helper.read_text(), flags=re.MULTILINE)
        assert count == 1
        helper.write_text(text)
    # That test allows no file beside a marker. The upgrade steps name the hidden one, which no sample notices.
    recipes = tree / "tests/extension/test_recipes.py"
    recipes.write_text(
        recipes.read_text().replace("in folder.iterdir()}", 'in folder.iterdir() if file.name != ".app.db.dqlitepy"}')
    )
    copy_dqlitepy(tree / "bindings/python/dqlitepy")
    (tree / "build").symlink_to(ROOT / "build")
    (tree / "target").mkdir()
    (tree / "target/release").symlink_to(LIBRARY.parent)
    return tree


@pytest.mark.parametrize("cases", SAMPLES, ids=lambda cases: re.search(r"test_(\w+)\.py", cases)[1])
def test_its_samples_work(previous, cases, tmp_path):
    variables = {name: value for name, value in os.environ.items() if not re.match("PYTHONPATH|PYTEST_|.*EARLIER", name)}
    command = [sys.executable, "-m", "pytest", "-q", "-rs", f"--basetemp={tmp_path}/t", *cases.split()]
    done = subprocess.run(command, cwd=previous, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "SKIPPED" not in done.stdout, done.stdout + done.stderr


def starts_of_members(tree):
    """Yields each page's name with its commands, whose paths, store and program are replaced by the test's."""
    options = re.search(r'NODE="(.*?)"', (tree / "docs/using/programs.md").read_text(), re.DOTALL)[1]
    replacements = {
        r" -- .*": " -- touch $work/ran",
        r"\$NODE": " ".join(options.split()),
        r" --check \S+": "",
        r"\bdb(\d):": r"10.0.0.\1:",
        r"(--address|--http) 10\.0\.0\.\d": r"\1 10.0.0.$n",
        r"--http 9090": "--http 909$n",
        r"--tls-secret \S+": "--tls-secret $work/secret",
        r"--databases \S+": "--databases folder",
        r"/var/lib/dqlitepy": "node",
        r"s3://\S+": "$work/store",
    }
    for page in sorted([*tree.glob("docs/using/*.md"), *tree.glob("docs/operating/*.md")]):
        commands = re.findall(r"^(?:    )?(dqlitepy (?:serve|run) .*)", re.sub(r"\\\n\s*", "", page.read_text()), re.MULTILINE)
        for pattern, replacement in replacements.items():
            commands = [re.sub(pattern, replacement, command) for command in commands]
        # These need a running member or an earlier backup, or belong to the walkthrough of HTTP.
        others = re.compile("OPTIONS|--attach|--restore-time|--sql")
        yield from ((page.stem, command) for command in dict.fromkeys(commands) if not others.search(command))


def start(script, folder):
    """Returns None if the members serve, and otherwise their errors."""
    preparation, command = script.split("\n")
    hosts = " ".join(sorted({"1", *re.findall(r"10\.0\.0\.(\d)", command)}))
    folder.mkdir()
    sandbox = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    variables = {"PATH": f"{PROGRAM.parent}:{os.environ['PATH']}", "HOME": str(folder), "work": str(folder)}
    shell = [*sandbox, "bash", "-c", preparation + HOSTS, "bash", command, hosts]
    done = subprocess.run(shell, cwd=folder, env=variables, capture_output=True, text=True, timeout=20 * BUSY, check=False)
    shutil.rmtree(folder)
    return done.stderr if done.returncode else None


def test_its_commands_start_members_or_name_a_step_that_suffices(previous, tmp_path):
    refused = {message: set() for message in BREAKS}
    for page, command in starts_of_members(previous):
        # The pages say to create the store before the first deployment.
        preparation = "dqlitepy backup --create store" if "--restore-from" in command else "true"
        script, steps = f"{preparation}\n{command}", dict(BREAKS)
        while (errors := start(script, tmp_path / "hosts")) is not None:
            message = next((it for it in steps if it in errors), None)
            assert message, f"{page}: {script}\n{errors}"
            refused[message].add(page)
            old, new = steps.pop(message)[1]
            script = new.join(script.rsplit(old, 1))
    assert {message: " ".join(sorted(pages)) for message, pages in refused.items()} == {it: BREAKS[it][0] for it in BREAKS}
    page = (ROOT / "docs/operating/upgrade-steps.md").read_text()
    assert [message for message in BREAKS if message not in page.split("\n## ")[1]] == []
