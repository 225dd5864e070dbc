"""The SQLAlchemy workers of one host of busy_hosts.py. Takes a URL, and the commands `connect` and `run` of host/main.c."""

import json
import multiprocessing
import random
import sys
import time
from functools import cache
from importlib import import_module
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
sys.path += [str(TOP / "build/bench/python")]
sys.path.insert(0, str(TOP / "tests"))
from schemas import CUSTOMERS  # noqa: E402
from sqlalchemy import Engine, create_engine  # noqa: E402

orm_requests = import_module("run.orm_requests")  # a type checker would take benches/run.py for that package


@cache
def engine() -> Engine:
    return create_engine(sys.argv[1])


def work(request: str, seconds: float) -> tuple[int, float]:
    began, count = time.monotonic(), 0
    while not count or time.monotonic() < began + seconds:
        orm_requests.serve(engine(), getattr(orm_requests, request), random.randint(1, CUSTOMERS))
        count += 1
    return count, time.monotonic() - began


def main() -> None:
    request, workers, pool = "", 0, None
    create_engine(sys.argv[1])  # imports the driver once for all workers
    for command, *words in map(str.split, sys.stdin):
        answer = None
        if command == "connect":
            request, workers = words[0], int(words[3])
            pool = pool or multiprocessing.get_context("fork").Pool(int(sys.argv[2]))
        else:
            assert pool
            counts, times = zip(*pool.starmap(work, [(request, float(words[0]))] * workers, 1), strict=True)
            answer = {"transactions": sum(counts), "seconds": max(times)}
        print(json.dumps(answer), flush=True)
    if pool:
        pool.terminate()


if __name__ == "__main__":
    main()
