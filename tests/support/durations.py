"""Reads the recorded times of all Python and C cases, and decides which are too costly for `make test` and for CI.

python durations.py                prints the costly cases
python durations.py RECORD...      takes the times of these records (records.py) into durations.txt
"""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

FILE = Path(__file__).with_name("durations.txt")


class Times(NamedTuple):
    wall: float
    processor: float


QUICK = Times(wall=6.0, processor=0.15)
# `make test` and CI take the cheapest parameters of a function, and others only up to these processor seconds.
FURTHER_PARAMETERS = 0.03
# A file without such a case still gives its cheapest one, unless that exceeds these times.
CHEAPEST = Times(wall=30.0, processor=2.0)


def read(record: Path = FILE) -> dict[str, Times]:
    lines = (line.split(" ", 2) for line in record.read_text().splitlines())
    return {name: Times(float(wall), float(processor)) for wall, processor, name in lines}


def costly(names: Iterable[str], times: dict[str, Times]) -> set[str]:
    """Returns the cases that `make test` leaves to CI. A case without a recorded time is never among them."""

    def is_within(name: str, limit: Times) -> bool:
        return times[name].wall <= limit.wall and times[name].processor <= limit.processor

    files: dict[str, list[str]] = {}
    for name in filter(times.__contains__, names):
        files.setdefault(name.partition("::")[0], []).append(name)
    found: set[str] = set()
    for cases in files.values():
        cases.sort(key=lambda name: (times[name].processor, name))
        chosen = [name for name in cases if is_within(name, QUICK)] or [name for name in cases if is_within(name, CHEAPEST)][:1]
        found |= set(cases) - set(chosen)
    return found


def costly_variants(names: Iterable[str], times: dict[str, Times]) -> set[str]:
    """Returns the cases that cost more than FURTHER_PARAMETERS, and whose function has cheaper parameters."""
    functions: dict[str, list[str]] = {}
    for name in sorted(filter(times.__contains__, names), key=lambda name: (times[name].processor, name)):
        functions.setdefault(name.partition("[")[0], []).append(name)
    return {name for _, *others in functions.values() for name in others if times[name].processor > FURTHER_PARAMETERS}


def still_exists(name: str) -> bool:
    """A Python case can be imported or inherited, so only its file counts."""
    return name.startswith("tests-c/") or (FILE.parents[2] / name.partition("::")[0]).exists()


def main(records: list[str]) -> None:
    times = read()
    if not records:
        print(*sorted(costly(times, times)), sep="\n")
        return
    for record in records:
        times |= read(Path(record))
    FILE.write_text(
        "".join(f"{it.wall:.1f} {it.processor:.2f} {name}\n" for name, it in sorted(times.items()) if still_exists(name))
    )


if __name__ == "__main__":
    main(sys.argv[1:])
