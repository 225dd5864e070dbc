"""`make soak` works, and tells a leak from a cache that fills and from a log that is cut."""

import pytest

from .soak import keeps_growing, soak


def test_only_lasting_growth_counts():
    def grows(shape):
        return keeps_growing("memory (MiB)", [50 + shape(second) for second in range(3600)])

    assert grows(lambda second: second / 300) and grows(lambda second: second % 70 + second / 100)
    assert not grows(lambda second: min(second, 2000)) and not grows(lambda second: second % 70)


@pytest.mark.long
def test_one_round_measures_everything(hosts):
    assert all(max(values) > 0 for values in soak(hosts(3), seconds=1, seed=1).values())
