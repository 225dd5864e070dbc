"""Gives all suites their fixtures and their time limit. pytest.ini loads it."""

import faulthandler
import gc
import logging
import os
import shutil
import signal
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from . import LIBRARY, free_address
from .godqlite import GoDqlite, Missing
from .harness import SLOW_TIMERS, Cluster, voters
from .mounts import mounts_below, unmount
from .tools import need

pytest_plugins = ["support.selection", "support.records", "support.requirements"]

# Longer than any test's own deadlines. A hang in Python fails its test; one in C ends the process a minute later.
TEST_SECONDS = int(float(os.environ.get("CLUSTER_TEST_SECONDS", "900")) + float(os.environ.get("CLUSTER_SOAK", "0")))
STDERR = pytest.StashKey[int]()
FAILED = pytest.StashKey[bool]()

# dqlitepy logs every failure, also from __del__, that is from within the garbage collection of whatever runs just then.
# Formatting those tracebacks parses Python, and Python 3.11 breaks when that happens inside another parse.
logging.getLogger("dqlitepy").setLevel(logging.CRITICAL + 1)


def pytest_configure(config: pytest.Config) -> None:
    if not LIBRARY.exists():
        raise pytest.UsageError(f"{LIBRARY} does not exist; build it with make")
    config.stash[STDERR] = os.dup(2)  # which is not captured now


def pytest_report_header() -> str:
    return f"library: {LIBRARY}"


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()  # so that a collection between two tests takes milliseconds


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_protocol() -> Generator[None, object, object]:
    """Frees what a test has left in reference cycles.

    Otherwise its connections and nodes would be closed at some moment of a later test, and change the handles, descriptors,
    threads and memory that this test counts.
    """
    try:
        return (yield)
    finally:
        gc.collect()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    item.stash[FAILED] = item.stash.get(FAILED, False) or report.failed
    return report


@pytest.fixture(autouse=True)
def time_limit(pytestconfig: pytest.Config) -> Iterator[None]:
    def too_long(*_: object) -> None:
        raise TimeoutError(f"the test has taken {TEST_SECONDS} s")

    before = signal.signal(signal.SIGALRM, too_long)
    signal.alarm(TEST_SECONDS)
    faulthandler.dump_traceback_later(TEST_SECONDS + 60, exit=True, file=pytestconfig.stash[STDERR])
    yield
    faulthandler.cancel_dump_traceback_later()
    signal.alarm(0)
    signal.signal(signal.SIGALRM, before)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Function) -> Generator[None, None, None]:
    """Empties the folder of a test that passed: each node takes 24 MB. The folder stays, so that its name is not used again."""
    folder = (item.funcargs or {}).get("tmp_path")
    yield
    if isinstance(folder, Path) and not item.stash[FAILED]:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(exist_ok=True)


@pytest.fixture(scope="session", autouse=True)
def no_mount_remains(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Also after a case whose own clean-up failed."""
    yield
    for _, path, _ in mounts_below(tmp_path_factory.getbasetemp()):
        unmount(path)


@pytest.fixture
def address() -> str:
    return free_address()


@pytest.fixture(params=["plain", "packed"])
def log_format(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs the test a second time, with a packed log on each node that it starts."""
    monkeypatch.setenv("DQLITEPY_PACKED_LOG", "yes" if request.param == "packed" else "no")


@pytest.fixture
def three(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three voters in processes on the loopback network. An indirect parameter gives their options."""
    with voters(tmp_path / "three", 3, **getattr(request, "param", {})) as cluster:
        yield cluster


@pytest.fixture
def steady(tmp_path: Path) -> Iterator[Cluster]:
    """Three voters whose leader stays until its process ends, however busy the machine is."""
    with voters(tmp_path / "steady", 3, **SLOW_TIMERS) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def namespaces() -> None:
    """Skips the test where network namespaces cannot be made."""
    need("networks")


@pytest.fixture(scope="session")
def go() -> GoDqlite:
    """go-dqlite's programs."""
    need("registries")
    try:
        return GoDqlite()
    except Missing as reason:
        pytest.skip(str(reason))
