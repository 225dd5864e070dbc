"""Records the wall time and the processor time of each case that passed, and resumes a run from such a record."""

import os
from collections.abc import Generator
from pathlib import Path

import pytest

from .selection import NAME

BEGAN = pytest.StashKey[os.times_result]()
HAS_PASSED = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("libdqlitepy")
    group.addoption("--record", type=Path, metavar="FILE", help="append the times of each case; leave out those in the file")


def recorded_cases(record: Path | None) -> set[str]:
    lines = record.read_text().splitlines() if record and record.exists() else []
    return {line.split(" ", 2)[-1] for line in lines}


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    passed = recorded_cases(config.getoption("record"))
    config.hook.pytest_deselected(items=[item for item in items if item.stash[NAME] in passed])
    items[:] = [item for item in items if item.stash[NAME] not in passed]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, None, None]:
    item.stash[BEGAN] = os.times()
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    item.stash[HAS_PASSED] = item.stash.get(HAS_PASSED, True) and report.passed
    if report.when == "teardown" and item.stash[HAS_PASSED] and (record := item.config.getoption("record")):
        # The processor time includes the child processes that have ended.
        *processor, wall = (now - then for now, then in zip(os.times(), item.stash[BEGAN], strict=True))
        with (item.config.invocation_params.dir / record).open("a") as file:
            file.write(f"{wall:.2f} {sum(processor):.2f} {item.stash[NAME]}\n")
    return report


def pytest_sessionfinish(session: pytest.Session) -> None:
    if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and recorded_cases(session.config.getoption("record")):
        session.exitstatus = pytest.ExitCode.OK
