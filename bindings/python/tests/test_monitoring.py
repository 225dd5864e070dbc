"""The library's messages in Python's logging, and its figures."""

import logging

from support import run_python, wait_until

import libdqlitepy as db


def test_messages_go_to_a_logger(caplog, address, tmp_path):
    caplog.set_level(logging.DEBUG)
    db.log_to(logging.getLogger("cluster"))
    try:
        with db.Node(address, tmp_path):
            pass
        wait_until(lambda: any(address in message for message in caplog.messages))
    finally:
        db.log_to(None)
    assert any(record.name == "cluster" and address in record.message for record in caplog.records)


def test_an_interpreter_ends_while_messages_come(address, tmp_path):
    code = """
import logging, sys
import libdqlitepy
logging.basicConfig(level=logging.DEBUG, stream=sys.stdout)
libdqlitepy.log_to(logging.getLogger())
node = libdqlitepy.Node(sys.argv[1], sys.argv[2])
node.start()
"""
    code, out, err = run_python(code, address, tmp_path)
    assert (code, err) == (0, "")
    assert address in out


def test_metrics(node):
    assert f'address="{node.address}"' in db.metrics()
    # The figures of raft are left out while the node's loop does not answer.
    wait_until(lambda: any("term" in name for name in node.metrics()))


def test_logging_ends_while_a_handler_waits_for_the_caller(address, tmp_path):
    code = """
import logging, sys, threading
import libdqlitepy
logger, is_called, lock = logging.Logger("cluster"), threading.Event(), threading.RLock()
logger.addFilter(lambda _: is_called.set() or (lock.acquire() and lock.release()))
with lock:
    libdqlitepy.log_to(logger)
    libdqlitepy.Node(sys.argv[1], sys.argv[2]).start()
    is_called.wait()
    libdqlitepy.log_to(None)
"""
    assert run_python(code, address, tmp_path) == (0, "", "")
