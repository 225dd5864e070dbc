"""A Python program under `dqlitepy run` that evaluates a test's expressions."""

import subprocess
import sys

from support import PROGRAM

CREATE = "CREATE TABLE t(a); INSERT INTO t VALUES (1)"
EVALUATE = f"""
import errno, os, resource, shutil, sqlite3, sys
def create(path):
    db = sqlite3.connect(path)
    db.executescript({CREATE!r})
    db.close()
def rows(path):
    return sqlite3.connect(path).execute("SELECT a FROM t").fetchall()
for line in sys.stdin:
    try:
        print(eval(line))
    except OSError as error:
        print(errno.errorcode[error.errno])
    except sqlite3.Error as error:
        print(error)
"""


class Python(subprocess.Popen):
    """Evaluates expressions on a host."""

    def __init__(self, host):
        words = [PROGRAM, "run", "--attach", host.dir, "--", sys.executable, "-uc", EVALUATE]
        super().__init__(words, cwd=host.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def send(self, expression):
        self.stdin.write(expression + "\n")
        return self

    def answer(self):
        return self.stdout.readline().strip()

    def __call__(self, expression):
        return self.send(expression).answer()
