"""Measures how often the threads of three idle nodes wake up. Heartbeats cause most of that."""

import sys
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from support.harness import voters

WINDOWS, SECONDS = 5, 4
TARGET = 20


def wake_ups(pid: int) -> int:
    count = 0
    for status in Path(f"/proc/{pid}/task").glob("*/status"):
        with suppress(OSError):  # the thread has ended
            count += int(status.read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0])
    return count


def main() -> int:
    rates = []
    with tempfile.TemporaryDirectory() as folder, voters(folder) as cluster:
        with closing(cluster.connect()) as db:
            db.execute("CREATE TABLE t (a)")
        pids = [node.worker.process.pid for node in cluster.nodes]
        for _ in range(WINDOWS):
            before = sum(map(wake_ups, pids))
            time.sleep(SECONDS)
            rates.append((sum(map(wake_ups, pids)) - before) / SECONDS)
    # A thread that ends takes its count along, which lowers one window.
    rate = sorted(rates)[WINDOWS // 2]
    print(f"three idle nodes: {rate:.1f} wake-ups a second; the target is at most {TARGET}")
    return int(rate > TARGET)


if __name__ == "__main__":
    sys.exit(main())
