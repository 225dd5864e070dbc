"""Writes a folder of a release's `run --files` for test_stored_folders.py:  stored_folder.py PROGRAM ARCHIVE

The archive gets the `folder`, the data directory `node` and the backup `store`, after the program has run SCRIPT and was stopped.
"""

import subprocess
import sys
import tarfile
import tempfile

OPTIONS = ("--one-instance", "--lease", "5s", "--files", "*", "--no-mount")
# Each commit waits for the files, so the stored ones are appended to, renamed and deleted. Format 2 also stores
# the changed blocks of a file, and zeros as their number.
SCRIPT = """
cd folder; umask 022; mkdir sub hollow
seq 20000 > sub/large; echo first > log; echo key > draft; chmod 600 draft; touch empty gone
sqlite3 app.db "CREATE TABLE t(a); INSERT INTO t VALUES ('one')"
echo second >> log; mv draft key; rm gone; ln key hard; ln -s sub/large soft; cp sub/large copy
sqlite3 sub/other.db "CREATE TABLE t(a); INSERT INTO t VALUES ('two')"
printf patch | dd of=copy bs=1 seek=50000 conv=notrunc status=none; truncate -s +300000 sub/large
sqlite3 app.db "PRAGMA user_version = 1"
echo done; exec sleep 600
"""


def write(program, path):
    with tempfile.TemporaryDirectory() as top, tarfile.open(path, "x:xz") as archive:
        where = ("--address", "127.0.0.77:9001", "--dir", "node", "--databases", "folder", "--backup", "./store")
        words = [program, "run", *where, *OPTIONS, "--", "sh", "-ec", SCRIPT]
        with subprocess.Popen(words, cwd=top, stdout=subprocess.PIPE) as run:
            said = run.stdout.readline()
            run.terminate()
        assert (said, run.returncode) == (b"done\n", 143)
        for name in ("folder", "node", "store"):
            archive.add(f"{top}/{name}", name)


if __name__ == "__main__":
    write(*sys.argv[1:])
