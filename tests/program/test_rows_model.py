"""Checks that the model test of changed rows (program/rows/src/tests/model.rs) finds three tempting shortcuts."""

import os
import shutil
import subprocess

import pytest
from support import ROOT

# A file of the crate, a part of it, and what replaces that part.
BUGS = {
    "no owners of overflow pages": ("compare/tracker.rs", "link(first, Role::LaterOverflow)", "Link::default()"),
    "only changed pages": (
        "compare/tracker.rs",
        "Ok(SharedPages(shared))",
        "Ok(SharedPages((1..=old.image.pages).filter(|page| is_comparable && !dirty.contains(page)).collect()))",
    ),
    "only leaves": ("file/page.rs", "self.is_leaf || !self.has_rowids", "self.is_leaf"),
}


@pytest.mark.parametrize("bug", BUGS)
def test_each_bug_can_be_planted(bug):
    file, right, _ = BUGS[bug]
    assert (ROOT / "program/rows/src" / file).read_text().count(right) == 1


@pytest.mark.long
@pytest.mark.xdist_group("rows_bugs")
@pytest.mark.parametrize("bug", BUGS)
def test_the_model_finds_a_planted_bug(bug, tmp_path):
    file, right, wrong = BUGS[bug]
    crate = shutil.copytree(ROOT / "program/rows", tmp_path / "program/rows")
    (tmp_path / "fuzz").symlink_to(ROOT / "fuzz")
    source = crate / "src" / file
    source.write_text(source.read_text().replace(right, wrong))
    (crate / "Cargo.toml").write_text(
        '[workspace]\n[package]\nname = "planted"\nedition = "2024"\n'
        f'[dependencies]\ndqlitepy-common.path = "{ROOT}/crates/common"\n'
        f'dqlitepy-random.path = "{ROOT}/crates/random"\n'
    )
    shutil.copy(ROOT / "Cargo.lock", crate)
    place = ["--manifest-path", crate / "Cargo.toml", "--target-dir", ROOT / "target"]
    command = [ROOT / "scripts/cargo", "test", "--release", "--offline", *place, "--lib", "changes_agree_with_select"]
    done = subprocess.run(
        command, env=os.environ | {"DQLITEPY_TEST_ROWS_SEEDS": "0..10"}, text=True, capture_output=True, check=False
    )
    assert "rows differ from SELECT in seed" in done.stdout, done.stdout + done.stderr
