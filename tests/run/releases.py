"""The program of an earlier release, if the runner provides one."""

import os

EARLIER = os.environ.get("DQLITEPY_EARLIER_PROGRAM")
