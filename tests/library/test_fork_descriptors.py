"""A child that is forked while its parent opens a log segment does not keep that file."""

import subprocess
import textwrap

from support import run_python

# The thread that opens the first segment pauses before it sees the descriptor, and tells the test through descriptor 100.
SLOW_OPEN = """
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <string.h>
    #include <unistd.h>
    int openat64(int at, const char *path, int flags, int mode) {
        static int done;
        int fd = ((int (*)(int, const char *, int, int))dlsym(RTLD_NEXT, "openat64"))(at, path, flags, mode);
        if (!done && fd >= 0 && strstr(path, "open-")) {
            done = write(100, "x", 1);
            usleep(200000);
        }
        return fd;
    }
"""


def test_a_child_keeps_no_segment(tmp_path, address):
    code = """
        import os, sys, threading, libdqlitepy
        from support import start_node
        signal, sender = os.pipe()
        os.dup2(sender, 100)
        def run():
            node = start_node(sys.argv[1], sys.argv[2])
            libdqlitepy.connect(node, "a.db", autocommit=True).execute("CREATE TABLE IF NOT EXISTS t(a)")
            node.close()
        first = threading.Thread(target=run)
        first.start()
        os.read(signal, 1)
        end, keeps_alive = os.pipe()
        if os.fork() == 0:
            os.close(keeps_alive)
            files = [os.path.realpath(entry) for entry in os.scandir("/proc/self/fd")]
            print([file for file in files if file.startswith(sys.argv[2])], flush=True)
            os.read(end, 1)
            os._exit(0)
        first.join()
        run()
        os.close(keeps_alive)
        os.wait()
    """
    library = tmp_path / "slow.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SLOW_OPEN, text=True, check=True)
    variables = {"LD_PRELOAD": str(library)}
    status, out, err = run_python(textwrap.dedent(code), address, (tmp_path / "node").resolve(), variables=variables)
    assert (status, out) == (0, "[]\n"), err
