"""Writes build-steps/hot_functions.txt: the library's functions that perf sees during INSERTs on three nodes."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
LIST = TOP / "build-steps/hot_functions.txt"
# Functions of the start and the stop have fewer samples than this.
LEAST_SAMPLES = 3


def build_with_symbols() -> Path:
    target = TOP / "build/hot-functions"
    command = [str(TOP / "scripts/cargo"), "build", "--release", "--locked", "--lib", "--target-dir", str(target)]
    subprocess.run(command, check=True, cwd=TOP, env={**os.environ, "CARGO_PROFILE_RELEASE_STRIP": "none"})
    return target / "release/libdqlitepy.so"


def sampled_symbols(library: Path) -> list[str]:
    # On a disk, because a write to a memory file system takes another path.
    with tempfile.TemporaryDirectory(dir=TOP / "build") as folder:
        driver, data = f"{folder}/driver", f"{folder}/samples"
        subprocess.run(["cc", "-O2", "-o", driver, *(TOP / "benches/driver").glob("*.c"), "-ldl", "-lpthread"], check=True)
        record = ["perf", "record", "--quiet", "--event=cpu-clock", "--freq=10000", f"--output={data}"]
        inserts = [driver, "three-nodes", str(library), f"{folder}/nodes"]
        subprocess.run([*record, *inserts], check=True, env={**os.environ, "BENCH_SECONDS": "15"})
        report = ["perf", "report", "--stdio", "--no-demangle", "--fields=sample,sym", f"--dsos={library.name}"]
        text = subprocess.run([*report, f"--input={data}"], check=True, stdout=subprocess.PIPE, text=True).stdout
    return [name for count, name in re.findall(r"^ *(\d+) +\[\.\] (\S+)", text, re.MULTILINE) if int(count) >= LEAST_SAMPLES]


def lasting_name(symbol: str) -> str:
    """Removes what changes with the compiler: the hash of a Rust function, and the suffix of a C function's variant."""
    return re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol) if symbol.startswith("_ZN") else symbol.split(".")[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--library", type=Path, help="a library with symbols; default: build one")
    library: Path | None = parser.parse_args().library
    if not shutil.which("perf"):
        sys.exit("hot_functions: perf is not installed. What to do: apt-get install linux-perf")
    symbols = sampled_symbols((library or build_with_symbols()).resolve())
    names = sorted({lasting_name(symbol) for symbol in symbols if re.fullmatch(r"[A-Za-z_][\w.$]*", symbol)})
    if not names:
        sys.exit("hot_functions: perf saw no function of the library. What to do: use a library that is not stripped")
    LIST.write_text("".join(f"{name}\n" for name in names))
    print(f"{LIST.relative_to(TOP)}: {len(names)} functions")


if __name__ == "__main__":
    main()
