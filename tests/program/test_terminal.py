"""The program in a pseudo terminal."""

from __future__ import annotations

import fcntl
import re
from pathlib import Path

import pytest
from support.harness import Cluster
from support.program import run
from terminal import Terminal

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n;"


@pytest.fixture
def terminal(alone: Cluster, tmp_path: Path) -> Terminal:
    """A prompt on a new database."""
    made = Terminal(tmp_path, "--create", alone.list, "app.db")
    made.expect(r"app\.db at 127.*app\.db> ")
    return made


def test_statements_of_several_lines(terminal: Terminal) -> None:
    terminal.line("SELECT 'first;")
    terminal.line("second' AS text,")
    terminal.line("NULL AS missing;")
    shown = terminal.expect(r"│ second +│ +│.*> ")
    assert "│ first;" in shown
    assert "│ NULL" in shown
    assert "┌" in shown
    terminal.line(".quit")
    assert terminal.wait() == 0


def test_control_characters_are_text(terminal: Terminal) -> None:
    terminal.line("SELECT 'a' || char(27) || '[31mred' || char(7);")
    assert "\x1b[31m" not in terminal.expect(r"a\^\[\[31mred\^G")
    terminal.line(".mode list")
    terminal.line("SELECT 'b' || char(27) || '[31mred', char(155);")
    assert "\x1b[31m" not in terminal.expect(r"b\^\[\[31mred\|<U\+009B>")
    terminal.expect("> ")
    terminal.type("\x04")
    assert terminal.wait() == 0


def test_ctrl_c_cancels_the_statement_and_keeps_the_shell(terminal: Terminal) -> None:
    terminal.line(ENDLESS)
    terminal.expect("FROM n;.*\n")
    terminal.interrupt()
    terminal.expect(r"Error: .*interrupted.*app\.db> ")
    terminal.line("SELECT 'still ' || 'here';")
    terminal.expect("still here")
    # Also when it comes just behind the end of a statement.
    for _ in range(20):
        terminal.type("SELECT 1;\r\x03")
    terminal.line(".print still there")
    terminal.expect("\nstill there")
    # Without a statement it drops what was typed.
    terminal.expect("> ")
    terminal.type("SELECT nonsense\x03")
    terminal.expect(r"> ")
    # Ctrl-C keeps the text that is typed after it, even if both arrive together.
    terminal.type("SELECT 'nonsense\x03.print typed ahead\r")
    terminal.expect("\ntyped ahead")
    terminal.line("SELECT 6 * 7;")
    terminal.expect("42")
    terminal.line(".exit 5")
    assert terminal.wait() == 5


def test_ctrl_c_between_the_enter_key_and_the_statement_cancels_it(terminal: Terminal, tmp_path: Path) -> None:
    terminal.line("CREATE TABLE kept AS SELECT 'not ' || 'deleted';")
    terminal.expect(r"deleted';.*\n.*app\.db> ")
    # The program stores each line in its history before it runs it, and waits for the lock on that file.
    with (tmp_path / ".local/state/dqlitepy/history").open() as history:
        fcntl.flock(history, fcntl.LOCK_EX)
        terminal.line("DELETE FROM kept;")
        terminal.expect("FROM kept;.*\n")
        terminal.interrupt()
        terminal.expect(r"\^C")
    terminal.expect(r"Error: .*interrupted.*app\.db> ")
    terminal.line("SELECT * FROM kept;")
    terminal.expect("not deleted")


def test_transactions_are_shown(terminal: Terminal) -> None:
    terminal.line("BEGIN;")
    terminal.expect(r"app\.db\*> ")
    terminal.line("ROLLBACK;")
    terminal.expect(r"app\.db> ")
    terminal.line("SELECT nothing;")
    terminal.expect(r"Error: .*nothing.*app\.db> ")


def test_history_and_completion(alone: Cluster, terminal: Terminal, tmp_path: Path) -> None:
    terminal.line("CREATE TABLE IF NOT EXISTS customers(full_name);")
    terminal.expect("full_name.*> ")
    terminal.line("SELECT 11 * 11;")
    terminal.expect("121.*> ")
    terminal.line(".quit")
    terminal.wait()
    again = Terminal(tmp_path, alone.list, "app.db")
    again.expect("> ")
    again.type("\x1b[A\x1b[A\r")
    again.expect("121.*> ")
    again.type("SELECT count(*) AS n FROM custo\t;\r")
    again.expect(r"customers.*│ 0 │.*> ")
    again.line(".quit")
    assert again.wait() == 0


def test_completion_knows_the_tables_that_a_dot_command_has_created(terminal: Terminal, tmp_path: Path) -> None:
    script = tmp_path / "schema.sql"
    script.write_text("CREATE TABLE IF NOT EXISTS suppliers(a); SELECT 6 * 7;")
    terminal.line(f".read {script}")
    terminal.expect("│ 42 .*> ")
    terminal.type("SELECT count(*) AS n FROM suppl\t;\r")
    terminal.expect("│ 0 │.*> ")


def test_long_results_go_through_a_pager(alone: Cluster, tmp_path: Path) -> None:
    paged = tmp_path / "paged"
    terminal = Terminal(tmp_path, "--create", alone.list, "app.db", environment={"DQLITEPY_PAGER": f"cat > {paged}"})
    terminal.expect("> ")
    terminal.line("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100) SELECT i FROM n;")
    terminal.expect(r"│ 1 .*app\.db> ")
    lines = paged.read_text().splitlines()
    assert len(lines) == 104
    assert lines[3].startswith("│ 1 ")
    assert lines[-2].startswith("│ 100")
    terminal.line("SELECT 'short';")
    terminal.expect("short.*> ")
    assert len(paged.read_text().splitlines()) == 104


def test_a_question_before_a_change(alone: Cluster, tmp_path: Path) -> None:
    terminal = Terminal(tmp_path, "remove", alone.list, alone.addresses[0])
    terminal.expect(r"leaves the cluster.*Go on\? \[y/N\] ")
    terminal.line("n")
    terminal.expect("nothing was changed")
    assert terminal.wait() == 1
    terminal = Terminal(tmp_path, "remove", alone.list, alone.addresses[0])
    terminal.expect(r"\[y/N\] ")
    terminal.type("\x03")
    assert terminal.wait() == 130
    piped = run("remove", alone.list, alone.addresses[0])
    assert piped.returncode == 1
    assert "--yes" in piped.stderr


def test_a_long_operation_shows_its_progress_and_can_be_cancelled(alone: Cluster, tmp_path: Path) -> None:
    path = tmp_path / "many.csv"
    path.write_text("n,text\n" + f"1,{'x' * 100}\n" * 500_000)
    terminal = Terminal(tmp_path, "--create", alone.list, "many.db")
    terminal.expect("> ")
    terminal.line(f".import --csv {path} many")
    terminal.expect(r"import \[=*>? *\] +[1-9]\d?% of .*/s, \d+\w left", timeout=60)
    terminal.type("\x03")
    shown = terminal.expect(r"Error: .*rows were imported and stay.*many\.db> ")
    kept = re.search(r"(\d+) rows were imported and stay, up to line (\d+)", shown)
    assert kept
    assert int(kept[2]) == int(kept[1]) + 1
    terminal.line(".mode list")
    terminal.line("SELECT 'there are ' || count(*) FROM many;")
    terminal.expect(f"there are {kept[1]}\r")


def test_names_and_data_do_not_reach_the_terminal_as_escape_sequences(alone: Cluster, tmp_path: Path) -> None:
    red = "\x1b[31m"
    schema = (
        f"""CREATE TABLE "t{red}"("c{red}"); CREATE INDEX "i{red}" ON "t{red}"("c{red}"); INSERT INTO "t{red}" VALUES('{red}')"""
    )
    assert run("--create", alone.list, "escapes.db", schema).returncode == 0
    echoed = f".echo on\nSELECT 1 -- {red}\n;"
    for command in [
        ".tables",
        ".schema",
        ".indexes",
        ".dump",
        echoed,
        ".once /dev/stdout\n.dump",
        f"ATTACH '' AS '{red}';\n.databases",
    ]:
        terminal = Terminal(tmp_path, alone.list, "escapes.db", command, ".print finished")
        shown = terminal.expect("finished")
        assert red not in shown, command
        assert "^[[31m" in shown, command
        assert terminal.wait() == 0
    assert red in run(alone.list, "escapes.db", ".dump").stdout


def test_an_open_statement_has_a_continuation_prompt(terminal: Terminal) -> None:
    terminal.line("SELECT 'dropped")
    terminal.expect(r"   \.\.\.> ")
    terminal.type("\x03")
    terminal.expect(r"app\.db> ")
    terminal.line("SELECT 6 *")
    terminal.expect(r"   \.\.\.> ")
    terminal.line("7;")
    terminal.expect(r"42.*app\.db> ")
    # The history has the whole statement.
    terminal.type("\x1b[A\r")
    terminal.expect(r"42.*app\.db> ")
