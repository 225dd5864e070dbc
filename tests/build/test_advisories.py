"""scripts/audit finds an advisory for a locked crate. Git takes the database from a local folder."""

import os
import re
import shutil
import subprocess

import pytest
from support import ROOT

pytestmark = pytest.mark.needs("git", "cargo", ROOT / "build/cargo-deny/bin/cargo-deny")

ADVISORY = """```toml
[advisory]
id = "RUSTSEC-2020-9999"
package = "slab"
date = "2020-01-01"
{kind}
[versions]
patched = [{patched}]
```

# An invented fault

Only this test has it.
"""


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("advisory", "code"),
    [
        (ADVISORY.format(kind="", patched='">= 0.1.0"'), 0),
        (ADVISORY.format(kind="", patched=""), 1),
        (ADVISORY.format(kind='informational = "unmaintained"', patched=""), 1),
        (None, 77),
    ],
    ids=["cured", "vulnerable", "unmaintained", "no database"],
)
def test_the_verdict(tmp_path, advisory, code):
    project, database = tmp_path / "project", tmp_path / "database"
    for folder in (project / "build", database / "crates/slab"):
        folder.mkdir(parents=True)
    shutil.copytree(ROOT / "scripts", project / "scripts")
    (project / "build/cargo-deny").symlink_to(ROOT / "build/cargo-deny")
    # Yanked versions are known only to the registry.
    rules = (ROOT / "deny.toml").read_text().replace('yanked = "deny"', 'yanked = "allow"')
    (project / "deny.toml").write_text(f'{rules}db-urls = ["https://localhost/database"]\n')
    version = re.findall(r'name = "slab"\nversion = "(.*)"', (ROOT / "Cargo.lock").read_text())[0]
    manifest = f'[package]\nname = "app"\nedition = "2021"\n[lib]\npath = "lib.rs"\n[dependencies]\nslab = "={version}"\n'
    (project / "Cargo.toml").write_text(manifest)
    variables = os.environ | {
        "CARGO_NET_OFFLINE": "true",
        "GIT_CONFIG_COUNT": "1",
        "GIT_CONFIG_KEY_0": f"url.file://{tmp_path}/.insteadOf",
        "GIT_CONFIG_VALUE_0": "https://localhost/",
    }
    subprocess.run([ROOT / "scripts/cargo", "generate-lockfile"], cwd=project, env=variables, check=True)
    if advisory:
        (database / "crates/slab/RUSTSEC-2020-9999.md").write_text(advisory)
        git = "git init -qb main; git add .; git -c user.name=a -c user.email=a@localhost commit -qm a"
        subprocess.run(["sh", "-ec", git], cwd=database, check=True)

    done = subprocess.run([project / "scripts/audit", "advisories"], env=variables, capture_output=True, text=True, timeout=300)
    assert (done.returncode, "An invented fault" in done.stderr) == (code, code == 1), done.stderr
