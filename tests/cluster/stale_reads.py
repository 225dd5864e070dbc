"""The reader of the cases that look for stale reads."""

from support import wire

BACK = 30.0
QUERY = wire.message(wire.QUERY_SQL, wire.word(0) + wire.text("SELECT a FROM t"))


class Reader(wire.Wire):
    """A client on another host."""

    def __init__(self, net, source, target):
        self.socket = net.dial(source, target)
        self.send(wire.VERSION)
        self.open()
