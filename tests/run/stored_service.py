"""Writes a host of a release's `init` for test_stored_services.py:  stored_service.py PROGRAM ARCHIVE

The archive gets the configuration, the secret, the invitation, the data directory, the folder and the backup of a service
that has run once. They name TOP, which must not exist yet.
"""

import os
import shutil
import subprocess
import sys
import tarfile

TOP, ADDRESS = "/tmp/stored-service", "127.0.0.77:9001"
# Each start adds a line and a row.
SCRIPT = """
cd "$0"; echo start >> log
sqlite3 -cmd '.timeout 60000' app.db "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES ($(wc -l < log))"
echo the instance runs; exec sleep 600
"""
OPTIONS = "--one-instance --lease 30s --no-mount --files * --except cache --databases folder --backup ./store".split()


def write(program, path):
    command = (program, f"--config={TOP}/first.toml")
    init = ("init", "--yes", "--no-systemd", "--address", ADDRESS, *OPTIONS, "--", "/bin/sh", "-ec", SCRIPT, f"{TOP}/folder")
    os.mkdir(TOP)
    try:
        subprocess.run([*command, *init], cwd=TOP, check=True)
        with subprocess.Popen([*command, "run", "--service"], cwd="/", stdout=subprocess.PIPE) as run:
            said = run.stdout.readline()
            run.terminate()
        assert (said, run.returncode) == (b"the instance runs\n", 143)
        subprocess.run([*command, "invite"], check=True)
        with tarfile.open(path, "x:xz") as archive:
            for name in sorted(os.listdir(TOP)):
                archive.add(f"{TOP}/{name}", name)
    finally:
        shutil.rmtree(TOP)


if __name__ == "__main__":
    write(*sys.argv[1:])
