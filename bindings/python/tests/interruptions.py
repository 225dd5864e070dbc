"""Interrupts Python code at a chosen bytecode."""

import dis
import sys
from collections import Counter
from contextlib import contextmanager

# No signal handler runs at these bytecodes. An exception there would damage the interpreter's own stack, or at NOT_TAKEN skip
# `finally`.
UNINTERRUPTED = ("PUSH_EXC_INFO", "POP_EXCEPT", "NOT_TAKEN")


@contextmanager
def at_bytecode(number, action):
    """Runs `action` before a bytecode of the driver, as a signal handler. Yields the bytecodes that were counted."""
    visits, counted = Counter(), []

    def trace(frame, event, _):
        if not frame.f_globals.get("__name__", "").startswith(("libdqlitepy", "weakref")):
            return None
        frame.f_trace_opcodes, frame.f_trace_lines = True, False
        if event == "opcode":
            place = (frame.f_code.co_name, frame.f_code.co_firstlineno, frame.f_lasti)
            visits[place] += 1
            # Each bytecode counts at most three times, so that loops do not outweigh the rest.
            if visits[place] <= 3 and dis.opname[frame.f_code.co_code[frame.f_lasti]] not in UNINTERRUPTED:
                counted.append(place)
                if len(counted) == number:
                    action()
        return trace

    sys._getframe().f_trace_opcodes = True  # Python 3.12 looks for this in settrace
    sys.settrace(trace)
    try:
        yield counted
    finally:
        sys.settrace(None)


def press_ctrl_c():
    raise KeyboardInterrupt
