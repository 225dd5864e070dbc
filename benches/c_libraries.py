"""Compares the build for musl with that for glibc, alternately. Fails if it takes over 1.3 times the processor time.

packaging/musl-toolchain python benches/c_libraries.py [ROUNDS]      after `make` and `make musl` with the same DQLITEPY_OPTIMIZE
"""

import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests"))
from support import free_address  # noqa: E402
from support.paths import LIBRARY, ROOT  # noqa: E402

TARGET = 1.3
FIGURES = ("SELECT by key, processor µs", "write among 16 writers, processor µs", "memory after a stop, MB")


def build(program: Path, library: Path, *compiler: str) -> Path:
    options = ["-O2", "-pthread", f"-I{ROOT}/include", f"-Wl,-rpath,{library.parent}"]
    subprocess.run([*compiler, *options, Path(__file__).with_suffix(".c"), library, "-o", program], check=True)
    return program


def measure(program: Path) -> list[float]:
    with tempfile.TemporaryDirectory() as folder:
        return list(map(float, subprocess.check_output([program, folder, free_address()], timeout=300).split()))


def main(rounds: int = 9) -> int:
    compiler = f"{os.environ['CROSS']}gcc", f"-Wl,--dynamic-linker={os.environ['SYSROOT']}/lib/libc.so"
    with tempfile.TemporaryDirectory() as folder:
        glibc = build(Path(folder, "glibc"), LIBRARY, "cc")
        musl = build(Path(folder, "musl"), ROOT / "build/musl/libdqlitepy.so.0", *compiler)
        results = [(measure(glibc), measure(musl)) for _ in range(rounds)]
    ratios = []
    print(f"{'':40}{'glibc':>8}{'musl':>8}{'ratio':>8}")
    for at, name in enumerate(FIGURES):
        medians = [statistics.median(pair[side][at] for pair in results) for side in (0, 1)]
        ratios.append(statistics.median(second[at] / first[at] for first, second in results))
        print(f"{name:40}{medians[0]:8.1f}{medians[1]:8.1f}{ratios[-1]:8.2f}")
    return int(max(ratios[:2]) > TARGET)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
