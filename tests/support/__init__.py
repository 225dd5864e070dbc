"""The harness of all Python tests.

    paths.py         the library and the program under test
    network.py       addresses: on the loopback network, or in network namespaces with faults
    slow_links.py    those namespaces with delayed links that count messages; link_relay.py carries their frames
    slow_flush.py    disks whose flushes take a chosen time
    waiting.py       waiting for a condition
    harness.py       a cluster of processes on either network; worker.py is the program of each process
    settling.py      the conditions of `Cluster.settle`, which tests call before each fault
    program.py       the command-line program, and members that it runs
    nodes.py         nodes in the test's own process
    corrections.py   dqlitepy with the wheel's corrections
    sql_threads.py   on which threads those nodes run statements
    interpreters.py  Python code in another process; sharing.py has processes that take commands and fork
    crate.py         programs that use the Rust crate
    go.py            programs that use the Go package
    nodejs.py        the npm package, installed outside the checkout
    banks.py         a bank on three host programs of any language, through lost leaders
    projects.py      projects that take the same address one after another
    checkers.py      what must hold for the records of writers
    wire.py          a raw client of the wire protocol
    forwarder.py     a proxy before a node, for lost and late messages
    metrics.py       metrics in Prometheus' format; memory.py reads a process's memory use
    log_formats.py   plain and packed logs
    ancestors.py     the record with which a new cluster passes for a restored one
    releases.py      the library of the previous release
    planted.py       the library in which a test can leave out a safety rule
    seeds.py         the seeds of random tests
    default_keys.py  sqlite3 with the foreign keys of a session, for models
    godqlite.py      go-dqlite's programs
    mptest.py        SQLite's test of several processes
    tools.py         optional tools and rights, without which a test is skipped; rights.py tries the rights
    requirements.py  checks both for each command that a test starts
    mounts.py        the mounts that tests leave
    plugin.py        fixtures and time limits; selection.py chooses and orders the tests
    records.py       the times of each case, from which a run resumes
    durations.py     the committed times, which choose the cases of `make test`, and CI's parameters
    parts.py         the parts of the release check, which run all other cases

Tests run side by side. Each one takes its addresses from `free_address` or a `Cluster`, and keeps its files in `tmp_path`.
Importing this package makes `libdqlitepy` importable, also in child processes.
"""

from .interpreters import python, run_python
from .network import free_address, host_and_port
from .nodes import end, last_error, running_node, start_node
from .paths import LIBRARY, PROGRAM, ROOT, exclusively
from .waiting import BUSY, CLIENT_TIMEOUT, NODE_TIMEOUT, before_timer, processor_time_below, wait_until

__all__ = [
    "BUSY",
    "CLIENT_TIMEOUT",
    "LIBRARY",
    "NODE_TIMEOUT",
    "PROGRAM",
    "ROOT",
    "before_timer",
    "end",
    "exclusively",
    "free_address",
    "host_and_port",
    "last_error",
    "processor_time_below",
    "python",
    "run_python",
    "running_node",
    "start_node",
    "wait_until",
]
