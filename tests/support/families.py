"""Runs a command under the filter of systemd's RestrictAddressFamilies: families.py "AF_INET AF_UNIX" COMMAND..."""

import ctypes
import errno
import os
import platform
import socket
import struct
import sys

SOCKET_CALLS = {"x86_64": 41, "aarch64": 198}
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, FAIL = 0x7FFF0000, 0x00050000
CALL_NUMBER, FIRST_ARGUMENT = 0, 16
NO_NEW_PRIVILEGES, SET_SECCOMP, FILTER = 38, 22, 2


def restrict(families: list[int]) -> None:
    """Makes `socket` fail for all other families, in this process and its descendants."""
    count = len(families)
    steps = [
        (LOAD, 0, 0, CALL_NUMBER),
        (JUMP_IF_EQUAL, 0, count + 2, SOCKET_CALLS[platform.machine()]),
        (LOAD, 0, 0, FIRST_ARGUMENT),
        *((JUMP_IF_EQUAL, count - at, 0, family) for at, family in enumerate(families)),
        (RETURN, 0, 0, FAIL | errno.EAFNOSUPPORT),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = ctypes.create_string_buffer(struct.pack("HP", len(steps), ctypes.addressof(code)))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    prctl.argtypes = [ctypes.c_int, *[ctypes.c_ulong] * 4]
    if prctl(NO_NEW_PRIVILEGES, 1, 0, 0, 0) or prctl(SET_SECCOMP, FILTER, ctypes.addressof(program), 0, 0):
        raise OSError(ctypes.get_errno(), "prctl")


if __name__ == "__main__":
    restrict([getattr(socket, name) for name in sys.argv[1].split()])
    os.execvp(sys.argv[2], sys.argv[2:])
