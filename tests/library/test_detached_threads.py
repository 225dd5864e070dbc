"""No thread ends while another one detaches it. With glibc, that can crash the one that detaches."""

import os
import subprocess
import sys

from support import free_address
from support.storage import faulty_disk

# The pause stands for a preemption. A thread that can be joined afterwards has ended during the call.
SLOW_DETACH = r"""
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <pthread.h>
    #include <stdio.h>
    #include <string.h>
    #include <unistd.h>
    int pthread_detach(pthread_t thread) {
        Dl_info caller;
        if (dladdr(__builtin_return_address(0), &caller) && strstr(caller.dli_fname, "libdqlitepy")) {
            usleep(30000);
            int has_ended = pthread_tryjoin_np(thread, NULL) == 0;
            dprintf(1, has_ended ? "ended\n" : "alive\n");
            if (has_ended) return 0;
        }
        return ((int (*)(pthread_t))dlsym(RTLD_NEXT, "pthread_detach"))(thread);
    }
"""
# A call that waits for the write lock starts a short thread now and then, which looks for another leader.
WAITING_WRITER = """
import contextlib, sys, libdqlitepy
with libdqlitepy.Node(sys.argv[1], sys.argv[2]) as node:
    holder = libdqlitepy.connect(node, "app.db", autocommit=True)
    holder.execute("BEGIN IMMEDIATE")
    with contextlib.suppress(libdqlitepy.OperationalError):
        libdqlitepy.connect(node, "app.db", autocommit=True, timeout=2).execute("BEGIN IMMEDIATE")
        sys.exit("two writers have the lock")
    holder.execute("ROLLBACK")
"""


def test_the_threads_of_a_node_and_a_waiting_call_outlive_their_detaching(tmp_path):
    command = [sys.executable, "-c", WAITING_WRITER, free_address(), tmp_path / "node"]
    variables = os.environ | faulty_disk(tmp_path, SLOW_DETACH)
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    assert set(done.stdout.split()) == {"alive"}
