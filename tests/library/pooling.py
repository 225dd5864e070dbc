"""Uses sessions as a server with a pool does."""

import contextlib
from ctypes import byref, c_int, c_int64

import libdqlitepy
import support
from libdqlitepy import _steps, errors
from libdqlitepy._library import Handle, check, lib
from support.harness import SLOW_TIMERS
from support.proxy import Proxy


def open_pooled(node, name, **options):
    db = libdqlitepy.connect(node, name, autocommit=True, read_mode="linearizable", replay=True, **options)
    check(lib.dqlitepy_session_set_column_info(db._session, 1))
    return db


@contextlib.contextmanager
def started(db, sql):
    """Yields the rows of dqlitepy_statement_run, which the Python driver does not use."""
    statement, rows = db._prepare(sql), Handle()
    check(lib.dqlitepy_statement_run(Handle(statement.handle), byref(rows)))
    try:
        yield rows
    finally:
        lib.dqlitepy_rows_close(rows)


def read(rows):
    found = []
    while _steps.heading(rows.value, False):
        code, page = _steps.fetch(rows.value)
        found += page
        if check(code) == errors.DONE:
            break
    return found


def changes(rows):
    rowid, count, has_rowid = c_int64(), c_int64(), c_int()
    check(lib.dqlitepy_rows_changes(rows, byref(rowid), byref(count), byref(has_rowid)))
    return count.value, rowid.value if has_rowid else None


def run(db, sql):
    """Returns the rows, the number of changed rows, and the rowid or None."""
    with started(db, sql) as rows:
        return read(rows), *changes(rows)


class Watcher(Proxy):
    """Lists the types of the requests, and can plant a bug by clearing flags in their headers."""

    def __init__(self, address, target):
        self.seen, self.cleared_flags = [], 0
        super().__init__(address, target)

    def connect(self, client):
        server = super().connect(client)
        send = server.send

        def watch(request):
            self.seen.append(request[4])
            send(request[:7] + bytes([request[7] & ~self.cleared_flags]) + request[8:])

        server.send = watch
        return server


@contextlib.contextmanager
def watched_node(folder):
    address, bind = support.free_address(), support.free_address()
    with libdqlitepy.Node(address, folder, bind_address=bind) as node:
        node.proxy = Watcher(address, bind)
        with contextlib.closing(node.proxy):
            yield node


@contextlib.contextmanager
def three_nodes(folder):
    """Yields three voters in this process, of which the first one leads until a transfer, and a client."""
    addresses = [support.free_address() for _ in range(3)]
    with contextlib.ExitStack() as stack:
        nodes = []
        for number, address in enumerate(addresses, 1):
            options = {"cluster": addresses[:number], **SLOW_TIMERS}
            nodes.append(support.start_node(address, folder / str(number), number, **options))
            stack.callback(nodes[-1].close)
        client = stack.enter_context(libdqlitepy.Client(addresses))
        support.wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3)
        yield nodes, client
