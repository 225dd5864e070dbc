"""The scripts that the performance page names can be started, and the benchmarks can write its tables."""

import importlib
import os
import re
import shutil

import pytest
from support import ROOT

PAGE = ROOT / "docs/reference/performance.md"


def test_its_scripts_are_executable():
    scripts = [ROOT / name for name in re.findall(r"(?<!python )benches/[\w/]+\.py", PAGE.read_text())]
    assert scripts
    assert [script for script in scripts if not (os.access(script, os.X_OK) and script.read_text().startswith("#!"))] == []


def test_only_a_complete_run_replaces_its_table(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(ROOT / "benches")
    page, report = map(importlib.import_module, ("page", "report"))
    monkeypatch.setattr(page, "PAGE", shutil.copy(PAGE, tmp_path / "page.md"))
    results = [report.Result(row, {0: 1, 1: 2, 2: 9}, {}, {}, {0: 7}) for row in report.ROWS]
    with pytest.raises(SystemExit, match="unchanged"):
        page.write_statements(report.beside_peer(results[1:]))
    page.write_statements(report.beside_peer(results))
    lines = zip(PAGE.read_text().splitlines(), page.PAGE.read_text().splitlines(), strict=True)
    changed = [new for old, new in lines if old != new]
    assert len(changed) == len(page.STATEMENTS)
    assert changed[0] == "| `SELECT 1` | 2 us |  | 7 us |"
