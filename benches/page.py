"""Writes measured tables into the manual's performance page, so that nobody copies figures by hand."""

from pathlib import Path

PAGE = Path(__file__).resolve().parent.parent / "docs/reference/performance.md"
# The labels of the page's rows, and those of the same rows in report.py.
STATEMENTS = {
    "`SELECT 1`": "SELECT 1, one thread",
    "`SELECT 1` from another process": "SELECT 1 by the library's client where the kernel places both ends",
    "the same, both on one processor": "SELECT 1 from another process, by the library's client",
    "10 rows as JSON": "10 rows to JSON",
    "100,000 rows as JSON": "100,000 rows to JSON",
    "INSERT, disk": "INSERT, one thread, disk",
    "the same with a key and three indexes": "INSERT with a key and three indexes, disk",
    "INSERT, tmpfs": "INSERT, one thread, tmpfs",
    "INSERT inside a transaction, tmpfs": "INSERT inside a transaction, tmpfs",
    "INSERT of 1 MB, disk": "INSERT of 1 MB, disk",
}


def line_of(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def write_table(header: list[str], rows: list[list[str]]) -> None:
    """Replaces the table with this header. Refuses a partial run, which would drop rows or columns."""
    before, top, rest = PAGE.read_text().partition(f"{line_of(header)}\n{line_of(['---'] * len(header))}\n")
    old_rows, _, after = rest.partition("\n\n")
    if not top or len(rows) < len(old_rows.splitlines()):
        raise SystemExit(f"{PAGE.name} is unchanged, because this run lacks rows or columns of its table")
    PAGE.write_text(before + top + "\n".join(map(line_of, rows)) + "\n\n" + after)


def write_statements(times: dict[str, list[str]]) -> None:
    rows = [[label, *times[name]] for label, name in STATEMENTS.items() if name in times]
    write_table(["statement", "library", "SQLite", "Go shim"], rows)
