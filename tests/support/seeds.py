"""Chooses the seeds of random tests by DQLITEPY_TEST_SEED. crates/random and tests-c/check.c follow the same rule."""

import os
import random
from typing import TypeVar

Seed = TypeVar("Seed", int, str)

VARIABLE = "DQLITEPY_TEST_SEED"
# Tests run consecutive seeds. This distance keeps those of two values of the variable apart.
DISTANCE = 1_000_000


def chosen_seed(default: Seed) -> Seed:
    """Returns a test's default seed, moved by the variable."""
    text = os.environ.get(VARIABLE) or "0"
    if not text.isdecimal() or int(text) >= 1 << 32:
        raise ValueError(f"{VARIABLE} is {text}, and must be a number from 0 to 4294967295")
    offset = int(text) * DISTANCE
    if isinstance(default, str):
        return f"{default} {offset}" if offset else default
    return default + offset


def fresh_seed() -> int:
    """Returns another seed in each run, unless the variable is set. Only for command lines, which print it."""
    return chosen_seed(0) if os.environ.get(VARIABLE) else random.randrange(1 << 32)
