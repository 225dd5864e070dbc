"""Random file operations, copies and SQL on three hosts give the results of one plain folder (model.py), also with faults.

RUN_SEED repeats the choices of a run, RUN_SECONDS sets its length, and RUN_ONLY names some of FEATURES, separated by commas.
DQLITEPY_TEST_PAUSE adds seconds after each step. After a difference, the run goes on with a new cluster and the next seed.
"""

import os
import time
from contextlib import closing

import pytest
from support.network import Namespaces
from support.tools import works

from .compared_steps import CHOSEN, FEATURES, OPERATIONS, SEED, Steps, compare_until
from .model import OUTSIDE, Model

SECONDS = float(os.environ.get("RUN_SECONDS", 0))
OPERATIONS |= {"journals": 3, "locks": 3, "descriptors": 3, "sessions": 2, "purges": 1, "permissions": 5 * works("root")}
OPERATIONS |= {"side_names": 3}


def test_three_hosts_behave_like_one_folder(hosts, namespaces):
    assert set(CHOSEN) <= set(FEATURES), f"RUN_ONLY takes {list(FEATURES)}"
    end, differences = time.monotonic() + SECONDS, []
    while True:
        with closing(hosts(3, network=Namespaces)) as cluster:
            if difference := compare_until(end, cluster, SEED + len(differences)):
                differences.append(difference)
        if time.monotonic() >= end:
            break
    assert not differences, "\n".join(differences)


@pytest.mark.long
def test_the_model_expects_no_new_names_on_a_stopped_host(hosts):
    class NewDirectory(Steps):
        def take(self, among):
            self.model.make_directory(host := self.anyone(), "d")
            self.model.step(host, "insert", "d/a", next(self.values))

    cluster = hosts(3)
    for host in [host.start() for host in cluster.nodes]:
        host.ready()
    cluster.settle()
    with closing(Model(cluster)) as model:
        model.step(cluster[1], "insert", OUTSIDE[1], 0)
        NewDirectory(cluster, model, 1).outages(cluster[2])
        assert model.healthy == list(cluster.nodes)
        model.wait_for_names()
