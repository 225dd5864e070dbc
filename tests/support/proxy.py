"""A proxy for the protocol that loses chosen requests or answers."""

import socket
from collections.abc import Callable, Iterator

from support import wire
from support.forwarder import Forwarder, copy_both_ways, requests

PULSE, OUTCOME = 203, 209
HAS_REPORT = 2


class Proxy(Forwarder):
    """Stands at a node's address, and breaks the connection at a request that contains a marker."""

    def __init__(self, address: str, target: str) -> None:
        self.fault: tuple[str, bytes, Callable[[], None]] | None = None
        self.held: list[tuple[wire.Wire, bytes]] = []
        # Answers to requests with this marker are always lost. The next connection that asks always hears "not yet".
        self.always: bytes | None = None
        self.is_deposed = False
        # For each type of request, the code with which the next one fails.
        self.failures: dict[int, int] = {}
        # A word that the node must not understand, as if it were older.
        self.unknown: bytes | None = None
        # Texts in requests, and those of at most the same length that the node gets instead.
        self.replacements: dict[bytes, bytes] = {}
        super().__init__(address, target)

    def lose(self, what: str, marker: str, meanwhile: Callable[[], None] = lambda: None) -> None:
        """what: the next such "request", which is kept in `held`, or its "answer". The marker may have been prepared before."""
        self.fault = (what, marker.encode(), meanwhile)

    def serve(self, client: socket.socket) -> None:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        prepared: dict[bytes, bytes] = {}
        server, marked, is_deposed = self.connect(client), None, False
        try:
            for kind, header, body in requests(client):
                if self.unknown:
                    body = body.replace(self.unknown, b"x" * len(self.unknown))
                for old, new in self.replacements.items():
                    body = body.replace(old, new.ljust(len(old)))
                if kind in (wire.CONNECT, PULSE):
                    server.send(header + body)
                    return copy_both_ways(client, server.socket)
                if code := self.failures.pop(kind, None):
                    client.sendall(wire.message(wire.FAILURE, wire.word(code) + wire.text("refused by the proxy")))
                    continue
                if kind == OUTCOME and (is_deposed or self.is_deposed):
                    is_deposed, self.is_deposed = True, False
                    client.sendall(wire.message(OUTCOME, bytes(16)))
                    continue
                text = prepared.get(body[4:8], b"") if kind in (wire.EXEC, wire.QUERY) else body
                if self.fault and kind != wire.PREPARE and self.fault[1] in text:
                    (marked, _, meanwhile), self.fault = self.fault, None
                elif self.always and kind != wire.PREPARE and self.always in text:
                    marked, meanwhile = "answer", lambda: None
                if marked == "request":
                    self.held.append((server, header + body))
                    return meanwhile()
                server.send(header + body)
                for answer_kind, schema, answer in self.answers(server):
                    if kind == wire.PREPARE and answer_kind != wire.FAILURE:
                        prepared[answer[4:8]] = body
                    if not marked:
                        client.sendall(wire.message(answer_kind, answer, schema, flags=server.flags & HAS_REPORT))
                if marked:
                    return meanwhile()
        finally:
            if marked != "request":
                server.close()

    @staticmethod
    def answers(server: wire.Wire) -> Iterator[tuple[int, int, bytes]]:
        while True:
            kind, _, body = answer = server.response()
            yield answer
            if kind != wire.ROWS or body[-8:] != wire.MORE:
                return
