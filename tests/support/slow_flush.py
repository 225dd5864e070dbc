"""Gives processes a disk whose flushes take a chosen time. Works for nodes and for PostgreSQL."""

import subprocess
from pathlib import Path


class SlowFlush:
    """Start the processes with `variables`. They must be able to read `folder`."""

    def __init__(self, folder: Path) -> None:
        library, self.file = folder / "slow_flush.so", folder / "flush_ms"
        subprocess.run(["cc", "-shared", "-fPIC", Path(__file__).with_suffix(".c"), "-o", library, "-ldl"], check=True)
        self.variables = {"LD_PRELOAD": str(library), "DQLITEPY_TEST_FLUSH_FILE": str(self.file)}

    def set(self, milliseconds: float) -> None:
        self.file.write_text(str(milliseconds))
