"""The samples of docs/using/python.md, in the order in which they are read."""

import re

from support import ROOT, run_python

PRINTED = """\
(1, 'Ada')
(2,)
2024-02-29 12:30:00+00:00
UNIQUE constraint failed: person.id 1555
0
[(2,)]
changed
('ADA',)
('BOB',)
2
"""


def test_the_samples_run(address, tmp_path):
    samples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/using/python.md").read_text(), re.DOTALL)
    code = f"import os; os.chdir({str(tmp_path)!r})\n" + "\n".join(samples).replace("127.0.0.1:9001", address)
    assert run_python(code) == (0, PRINTED, "")
