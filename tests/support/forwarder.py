"""Stands between a node and its clients, so that a test can lose, delay or change what they send."""

import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress

from .network import host_and_port
from .wire import Closed, Wire


class Forwarder:
    """Forwards each connection from `address` to `target`, on a thread of its own. A subclass adds its faults in `serve`."""

    def __init__(self, address: str, target: str) -> None:
        self.address, self.target = address, target
        self.listener = socket.create_server(host_and_port(address))
        in_background(self._accept)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                in_background(self._serve_and_close, self.listener.accept()[0])

    def _serve_and_close(self, client: socket.socket) -> None:
        with suppress(OSError, Closed), client:
            self.serve(client)

    def serve(self, client: socket.socket) -> None:
        with socket.create_connection(host_and_port(self.target)) as server:
            copy_both_ways(client, server)

    def connect(self, client: socket.socket) -> Wire:
        """Connects to the target, and passes on the client's version of the protocol."""
        return Wire(self.target, version=receive(client, 8), timeout=None)

    def close(self) -> None:
        """Refuses new connections. Without the shutdown, the waiting `accept` would keep the port open."""
        with self.listener:
            self.listener.shutdown(socket.SHUT_RDWR)


def in_background(work: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


def receive(client: socket.socket, size: int) -> bytes:
    data = client.recv(size, socket.MSG_WAITALL)
    if len(data) < size:
        raise Closed
    return data


def requests(client: socket.socket) -> Iterator[tuple[int, bytes, bytes]]:
    """Yields the type, the header and the body of each request. Raises `Closed` at the end."""
    while True:
        header = receive(client, 8)
        words, kind = struct.unpack_from("<IB", header)
        yield kind, header, receive(client, words * 8)


def copy(source: socket.socket, target: socket.socket, may_pass: Callable[[], bool] = lambda: True) -> None:
    """Copies until the source ends or `may_pass` refuses what has arrived, and then ends the target's connection."""
    with suppress(OSError):
        while (data := source.recv(1 << 16)) and may_pass():
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def copy_both_ways(client: socket.socket, server: socket.socket) -> None:
    in_background(copy, server, client)
    copy(client, server)
