"""Chooses the tests of a run and puts them in order: the longest first, so that the workers end together."""

import fcntl
import hashlib
import re
import time
from collections import Counter
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from .paths import ROOT

DURATIONS = Path(__file__).with_name("durations.txt")
SHORTEST_LISTED = 3.0
UNKNOWN_LONG = 20.0  # the estimate for a long test that is not listed
SAMPLE_SECONDS = 400.0  # five minutes with three workers, beside the patches' tests in CI
# scripts/test sets them for each build of scripts/build-released.
RELEASED_BUILD = re.compile("CLUSTER_EARLIER_LIBRARY|DQLITEPY_EARLIER_PROGRAM|DQLITEPY_OLD_PROGRAM")
BEGAN = time.monotonic()
measured: dict[str, float] = {}


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("libdqlitepy")
    group.addoption("--patches", choices=["only", "without"], help="the tests that the engine's fixes name, or all others")
    group.addoption("--mixed-versions", choices=["only", "without"], help="the tests that need a released build, or all others")
    group.addoption("--release", metavar="VERSION", help="only the tests that apply to a released build of this version")
    group.addoption("--sample", metavar="SEED", help="five minutes of the tests, chosen by this text")
    group.addoption("--budget", type=float, metavar="SECONDS", help="skip the tests that would end later; shortest first")
    group.addoption("--write-durations", action="store_true", help=f"update {DURATIONS.name} from this run")


def read_durations() -> dict[str, float]:
    return {name: float(seconds) for seconds, name in (line.split(" ", 1) for line in DURATIONS.read_text().splitlines())}


durations = read_durations()


def function_of(node_id: str) -> str:
    """Returns "file::function", without parameters and without the group that xdist appends."""
    return re.split(r"[\[@]", node_id)[0]


def seconds_of(item: pytest.Item) -> float:
    return durations.get(function_of(item.nodeid), UNKNOWN_LONG if item.get_closest_marker("long") else 0.0)


def tests_of_fixes() -> set[str]:
    """Returns the files and functions in the "Test:" lines of patches and switches (vendor/README.md)."""
    found = set()
    sources = [*ROOT.glob("vendor/patches/**/*.patch"), *ROOT.glob("vendor/glue/**/*.[ch]"), *ROOT.glob("src/**/*.rs")]
    sources += ROOT.glob("crates/*/src/**/*.rs")
    for source in sources:
        for kind, names in re.findall(r"^[ \t/*!]*Test: (cluster|\w+\.py) (.+?)(?: \*/)?$", source.read_text(), re.MULTILINE):
            prefix = "tests/cluster/test_" if kind == "cluster" else f"tests/library/test_{kind}::"
            found |= {prefix + name.strip() for name in names.split(",")}
    return found


def is_test_of_a_fix(item: pytest.Item, named: set[str]) -> bool:
    return function_of(item.nodeid) in named or item.nodeid.partition("::")[0] in named


def needs_released_build(item: pytest.Item) -> bool:
    """Such a test names its variable in the reason for which it would be skipped."""
    return any(RELEASED_BUILD.search(mark.kwargs.get("reason", "")) for mark in item.iter_markers("skipif"))


def applies_to(item: pytest.Item, release: str) -> bool:
    def minor(version: str) -> list[int]:
        return [int(part) for part in version.split(".")[:2]]

    def includes(*, since: str = release, until: str = release) -> bool:
        return minor(since) <= minor(release) <= minor(until)

    return all(includes(*mark.args, **mark.kwargs) for mark in item.iter_markers("release"))


def choose(config: pytest.Config, items: list[pytest.Item], choice: str, is_meant: Callable[[pytest.Item], bool]) -> None:
    left_out = {item for item in items if is_meant(item) != (choice == "only")}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def seconds_in_sample(item: pytest.Item) -> float | None:
    """Returns None for a test that CI cannot run. A test that is longer than a sample gets one for itself."""
    return None if item.get_closest_marker("downloads") else min(seconds_of(item), SAMPLE_SECONDS)


def sample(seconds: dict[str, float], seed: str, total: float) -> set[str]:
    """Chooses tests that take `total` seconds together. No clock takes part, so a seed always chooses the same ones."""
    chosen = set()
    for name in sorted(seconds, key=lambda name: hashlib.sha256(f"{seed} {name}".encode()).digest()):
        if seconds[name] <= total:
            chosen.add(name)
            total -= seconds[name]
    return chosen


def group_of(item: pytest.Item) -> str:
    """Tests that share a module's cluster stay together, so that it is started once."""
    if named := item.get_closest_marker("xdist_group"):
        return str(named.args[0])
    definitions = getattr(item, "_fixtureinfo", None)
    shares = definitions and any(found[-1].scope == "module" for found in definitions.name2fixturedefs.values())
    return item.nodeid.partition("::")[0] if shares else item.nodeid


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, None, None]:
    if choice := config.getoption("patches"):
        named = tests_of_fixes()
        choose(config, items, choice, lambda item: is_test_of_a_fix(item, named))
    if choice := config.getoption("mixed_versions"):
        choose(config, items, choice, needs_released_build)
    if release := config.getoption("release"):
        choose(config, items, "only", lambda item: applies_to(item, release))
    is_worker = hasattr(config, "workerinput")
    names = {item: item.nodeid for item in items}  # before xdist appends the groups
    groups = {item: group_of(item) for item in items}
    for item, group in groups.items():
        if is_worker and group != item.nodeid and not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(group.replace("/", ".")))
    yield
    if (seed := config.getoption("sample")) is not None:
        seconds = {names[item]: estimate for item in items if (estimate := seconds_in_sample(item)) is not None}
        chosen = sample(seconds, seed, SAMPLE_SECONDS)
        choose(config, items, "only", lambda item: names[item] in chosen)
    has_budget = config.getoption("budget") is not None
    if is_worker or has_budget:
        totals: Counter[str] = Counter()
        for item in items:
            totals[groups[item]] += round(10 * seconds_of(item)) or 2
        direction = 1 if has_budget else -1
        # The sort is stable, and a group's key is unique: its tests keep their order.
        items.sort(key=lambda item: (bool(item.get_closest_marker("alone")), direction * totals[groups[item]], groups[item]))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    budget = item.config.getoption("budget")
    if budget is not None and time.monotonic() - BEGAN + seconds_of(item) > budget:
        pytest.skip(f"it does not fit into --budget {budget:g}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Lets a test with the marker `alone` wait for the other workers' tests, and them for it."""
    if not hasattr(item.config, "workerinput"):
        return (yield)
    shared = Path(item.config.option.basetemp).parent
    with open(shared / "queue.lock", "w") as queue, open(shared / "machine.lock", "w") as machine:
        fcntl.flock(queue, fcntl.LOCK_EX)  # so that later tests do not overtake one that waits
        fcntl.flock(machine, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        fcntl.flock(queue, fcntl.LOCK_UN)
        try:
            return (yield)
        finally:
            fcntl.flock(machine, fcntl.LOCK_UN)  # a forked child may still have the file open


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.when == "call" and report.passed:
        name = function_of(report.nodeid)
        measured[name] = max(measured.get(name, 0.0), report.duration, SHORTEST_LISTED if "long" in report.keywords else 0.0)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if session.config.getoption("write_durations") and not hasattr(session.config, "workerinput"):
        known = sorted({**durations, **measured}.items())
        DURATIONS.write_text("".join(f"{seconds:.0f} {name}\n" for name, seconds in known if seconds >= SHORTEST_LISTED))
