"""The program of an earlier release, if the runner provides one."""

import os

EARLIER = os.environ.get("DQLITEPY_EARLIER_PROGRAM")


def with_program(program, words):
    """Returns the words of `Host.run_words` for this program. The `run` of 0.9 lacks `--no-mount`, which is its default."""
    return (program, *(it for it in words[1:] if (program, it) != (EARLIER, "--no-mount")))
