"""Fills or damages a member's disk, and observes the member afterwards."""

import signal

from support import wait_until
from support.program import addresses, run


def fill(node):
    """Not a byte is left."""
    with open(node.dir / "ballast", "wb", buffering=0) as ballast:
        for size in (1 << 20, 4096, 1):
            try:
                while True:
                    ballast.write(b"x" * size)
            except OSError:
                pass


WAIT = 60


def sql(members, text):
    done = run("--create", "--timeout", WAIT, addresses(members), "app.db", text, timeout=2 * WAIT)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def insert(members, numbers):
    sql(members, "".join(f"INSERT INTO t VALUES ('row-{number}-');" for number in numbers))


def kill(*members):
    """Nobody is elected in between, because all are paused first."""
    for member in members:
        member.worker.process.send_signal(signal.SIGSTOP)
    for member in members:
        member.stop(signal.SIGKILL)


def flip_bit(member, row):
    """Damages the entry that inserted this row. Later entries repeat it in their copy of the page."""
    text = f"row-{row}-".encode()
    segment = next(path for path in sorted(member.dir.glob("open-*")) if text in path.read_bytes())
    content = bytearray(segment.read_bytes())
    content[content.index(text)] ^= 1
    segment.write_bytes(content)


def state(cluster, member):
    reply = cluster.watch("status", address=member.address)
    return reply.value if reply.code == 0 else {}


def wait_until_it_waits_for(cluster, member, awaited):
    def waits():
        doubt = state(cluster, member).get("doubt")
        return doubt if doubt and (doubt["waits_for"], doubt["members"]) == ("answers", [awaited.address]) else None

    return wait_until(waits, WAIT, lambda: f"{state(cluster, member)}: {member.log()}")
