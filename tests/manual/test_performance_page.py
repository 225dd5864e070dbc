"""The commands of the performance page can be started, and benches/page.py writes their figures into its tables."""

import runpy

from support import ROOT

page = runpy.run_path(str(ROOT / "benches/page.py"))


def test_a_row_is_written_only_if_its_table_has_printed_all_its_cells():
    old = "| time | a | b |\n| --- | --- | --- |\n| x | 0 | 0 |\n| y | 0 | 0 |\n| z | 0 | 0 |\n\nText\n"
    output = [
        "| time | b | c | a |\n| --- | --- | --- | --- |\n| w | 9 | 9 | 9 |\n| x | 2 | 3 | 1 |",
        "| time | a |\n| --- | --- |\n| y | 4 |",
        "| rate | a | b |\n| --- | --- | --- |\n| z | 5 | 6 |",
    ]
    assert page["fill"](old, "\n\n".join(output)) == (old.replace("x | 0 | 0", "x | 1 | 2"), ["time: y", "time: z"])
