"""The build of the previous release, which the part `upgrade` of the release check provides."""

import os

import pytest

EARLIER = os.environ.get("CLUSTER_EARLIER_LIBRARY")
EARLIER_PROGRAM = os.environ.get("DQLITEPY_EARLIER_PROGRAM")
needs_earlier = pytest.mark.earlier_release
# Runs a case with the present library alone, and once more with a member of the previous release.
also_mixed = pytest.mark.parametrize("earlier", [None, pytest.param(EARLIER, marks=needs_earlier)], ids=["present", "mixed"])
