"""The tests of clusters in network namespaces: see tests/support/harness.py.

They need root and iproute2, and skip with the reason where these are missing. Without root a user namespace does as well;
storm.py enters one by itself, for pytest it is
`unshare --map-root-user --net --mount sh -c "mount -t tmpfs none /run && ip link set lo up && make cluster-test"`.
"""

from functools import partial

import pytest
from support import harness
from support.network import Namespaces
from support.slow_links import SlowLinks, why_no_slow_links
from support.tools import need

from . import hosts, lossy_disk


@pytest.fixture
def cluster(namespaces, tmp_path):
    """Makes clusters: cluster(size=3, ...). Everything of them ends with the test."""
    made = []

    def make(size=3, network=Namespaces, **settings):
        made.append(harness.Cluster(tmp_path / f"cluster{len(made)}", size, network=network, **settings))
        return made[-1]

    try:
        yield make
        for one in made:
            one.finish()
    finally:
        for one in made:
            one.close()


@pytest.fixture
def distant(cluster):
    """The same with links that can be slow."""
    if reason := why_no_slow_links():
        pytest.skip(reason)
    return partial(cluster, network=SlowLinks)


@pytest.fixture(scope="session")
def disk_program(tmp_path_factory):
    need("pkg-config", "fuse", "mounts")
    try:
        return lossy_disk.build(tmp_path_factory.mktemp("program"))
    except lossy_disk.Missing as reason:
        pytest.skip(str(reason))


@pytest.fixture(params=["ext4", "xfs"])
def make_disk(disk_program, request):
    def make(mount_point):
        try:
            return lossy_disk.LossyDisk(disk_program, mount_point, request.param)
        except lossy_disk.Missing as reason:
            pytest.skip(str(reason))

    return make


@pytest.fixture
def site(namespaces, tmp_path):
    """A network for hosts that run `dqlitepy serve`: see hosts.py."""
    with harness.Cluster(tmp_path, 0, network=Namespaces) as made:
        yield hosts.Site(made)
