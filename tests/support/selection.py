"""Chooses the tests of a run and puts them in order: the longest first, so that the workers end together."""

import fcntl
import re
from collections import Counter
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from . import durations
from .parts import PARTS, part_of
from .paths import ROOT
from .tools import is_optional

UNKNOWN_LONG = durations.Times(wall=30.0, processor=5.0)
RECORDED = durations.read()
NAME = pytest.StashKey[str]()


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("libdqlitepy")
    group.addoption("--patches", choices=["only", "without"], help="the tests that the engine's fixes name, or all others")
    group.addoption("--part", choices=["ci", *PARTS], help="only the cases of CI, or of this part of the release check")
    group.addoption("--quick", action="store_true", help="only the cases of `make test`")


def pytest_itemcollected(item: pytest.Item) -> None:
    item.stash[NAME] = item.nodeid  # before xdist appends the group
    if item.get_closest_marker("earlier_release"):
        item.add_marker("long")


def function_of(node_id: str) -> str:
    """Returns "file::function", without parameters and without the group that xdist appends."""
    return re.split(r"[\[@]", node_id)[0]


def times_of(item: pytest.Item) -> durations.Times:
    return RECORDED.get(item.stash[NAME], UNKNOWN_LONG if item.get_closest_marker("long") else durations.Times(0, 0))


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


def choose(config: pytest.Config, items: list[pytest.Item], choice: str, is_meant: Callable[[pytest.Item], bool]) -> None:
    left_out = {item for item in items if is_meant(item) != (choice == "only")}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def homes(items: list[pytest.Item]) -> dict[pytest.Item, str]:
    """Returns "ci" or the name of a part for each case. Only a mark takes all cases of a function out of CI."""
    short = {item for item in items if not item.get_closest_marker("long")}
    further = durations.costly_variants((item.stash[NAME] for item in short), RECORDED)

    def home(item: pytest.Item) -> str:
        if item.get_closest_marker("earlier_release"):
            return "upgrade"
        is_wanted = item.stash[NAME] not in further or any(map(item.get_closest_marker, ("every_case", "smoke")))
        return "ci" if item in short and is_wanted else part_of(item.stash[NAME])

    return {item: home(item) for item in items}


def choose_part(config: pytest.Config, items: list[pytest.Item], part: str) -> None:
    found = homes(items)
    if part == "seeds":
        random = {path for path in {item.path for item in items} if "chosen_seed(" in path.read_text()}
        choose(config, items, "only", lambda item: found[item] == "ci" and item.path in random)
    else:
        choose(config, items, "only", lambda item: found[item] == part)


def choose_quick(config: pytest.Config, items: list[pytest.Item]) -> None:
    def needs_more(item: pytest.Item) -> bool:
        tools = [tool for mark in item.iter_markers("needs") for tool in mark.args]
        is_marked = any(map(item.get_closest_marker, ("long", "alone")))
        return is_marked or any(map(is_optional, tools))

    choose(config, items, "without", needs_more)
    costly = durations.costly((item.stash[NAME] for item in items), RECORDED)
    costly |= durations.costly_variants({item.stash[NAME] for item in items} - costly, RECORDED)
    choose(config, items, "without", lambda item: item.stash[NAME] in costly and not item.get_closest_marker("smoke"))


def group_of(item: pytest.Item) -> str:
    """Tests that share a module's cluster stay together, so that it is started once."""
    if named := item.get_closest_marker("xdist_group"):
        return str(named.args[0])
    definitions = getattr(item, "_fixtureinfo", None)
    shares = definitions and any(found[-1].scope == "module" for found in definitions.name2fixturedefs.values())
    return item.nodeid.partition("::")[0] if shares else item.nodeid


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, None, None]:
    if part := config.getoption("part"):
        choose_part(config, items, part)
    if choice := config.getoption("patches"):
        named = tests_of_fixes()
        choose(config, items, choice, lambda item: is_test_of_a_fix(item, named))
    if config.getoption("quick"):
        choose_quick(config, items)
    is_worker = hasattr(config, "workerinput")
    groups = {item: group_of(item) for item in items}
    for item, group in groups.items():
        if is_worker and group != item.nodeid and not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(group.replace("/", ".")))
    yield
    if is_worker:
        totals: Counter[str] = Counter()
        for item in items:
            totals[groups[item]] += round(10 * times_of(item).wall) or 2
        # The sort is stable, and a group's key is unique: its tests keep their order.
        items.sort(key=lambda item: (bool(item.get_closest_marker("alone")), -totals[groups[item]], groups[item]))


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
