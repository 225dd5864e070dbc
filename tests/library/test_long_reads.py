"""A slow loop over rows keeps its snapshot on a follower as on the leader."""

import random
import time

import pytest
from support import wait_until
from support.seeds import chosen_seed
from support.sharing import Raised

from .open_hosts import Hosts

ROWS, READ = 600, "SELECT id, version, filler FROM t"


def filled(hosts, name):
    db = hosts.connect(name)
    db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, version, filler)")
    db.executemany("INSERT INTO t VALUES (?, 0, zeroblob(10000))", [[key] for key in range(ROWS)])
    return db


@pytest.mark.long
@pytest.mark.parametrize("storage", ["file", "memory"])
def test_slow_loops_see_the_rows_of_their_beginning(tmp_path, storage):
    dice, loops = random.Random(chosen_seed(1)), []
    with Hosts(tmp_path, storage=storage) as hosts:
        hosts.start()
        databases = {name: (filled(hosts, name), [0] * ROWS) for name in ("a.db", "b.db")}

        def write():
            db, versions = dice.choice(list(databases.values()))
            step = dice.randrange(4, 12)
            db.execute("UPDATE t SET version = version + 1, filler = randomblob(10000) WHERE id % ? = 0", [step])
            versions[::step] = [version + 1 for version in versions[::step]]

        def advance(process, cursor, expected, count):
            assert process(f"[row[:2] for row in {cursor}.fetchmany({count})]") == expected[:count]
            del expected[:count]

        for process in (hosts.leader, *hosts.followers, hosts.worker(hosts.followers[0].address)):
            for begin in ("SELECT 1", "BEGIN READ ONLY"):
                name, cursor = dice.choice(list(databases)), f"rows{len(loops)}"
                process(f"c = connect({name!r}); c.executescript({begin!r}); {cursor} = c.execute({READ!r})")
                loops.append((process, cursor, [list(row) for row in enumerate(databases[name][1])]))
                write()
        for _ in range(40):
            write()
            advance(*dice.choice(loops), dice.randrange(1, 9))
            # The duration is the subject: 0.7 ended such reads after 10 s.
            time.sleep(0.3)
        for loop in loops:
            advance(*loop, ROWS)


def test_the_memory_limit_ends_a_followers_read_and_is_named(tmp_path):
    with Hosts(tmp_path, storage="memory", memory_limit_mb=64) as hosts:
        db, follower = filled(hosts.start(), "a.db"), hosts.followers[0]

        def reads_locally(number):
            """A copy that lags, as after its start or a large write, passes reads to the leader."""
            follower(f"rows{number} = connect('a.db').execute({READ!r})")
            if any(it.statement == READ and it.member != follower.address for it in hosts.client.sessions().sessions):
                follower(f"rows{number}.connection.close()")
                return False
            return True

        for number in range(5):
            wait_until(lambda number=number: reads_locally(number))
            for part in range(4):
                db.execute("UPDATE t SET filler = randomblob(10000) WHERE id % 4 = ?", [part])
        with pytest.raises(Raised, match="memory limit"):
            follower("len(rows0.fetchall())")
        assert follower(f"len(rows0.execute({READ!r}).fetchall())") == ROWS
