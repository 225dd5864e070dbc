"""`run --files` without the mount: changes that give no closing event, and the report of unsafe files."""

import json
import mmap
import os
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest
from support import PROGRAM, free_address, wait_until

from .file_hosts import ANNOUNCED, active, script, start, stored_paths
from .hosts import execute

as_root = pytest.mark.needs("root")


def committing(host, code):
    """Runs code in which `check` commits, and requires that a file is stored with its present size and time."""
    check = f"""
import subprocess
def check(name):
    commit()
    sql = f"SELECT size || ' ' || modified FROM entries, state WHERE path = CAST('{{name}}' AS BLOB) AND id <= head"
    found = subprocess.check_output(["{PROGRAM}", "{host.address}", "dqlitepy-files", sql], text=True)
    assert found.strip() == f"{{os.stat(name).st_size}} {{os.stat(name).st_mtime_ns}}", (name, found)
commit()
"""
    return script(host, check + code)


def test_a_commit_waits_for_a_file_that_a_child_still_holds(host):
    code = """
children = []
for name, size in [("small", 100), ("large", 300_000)] * 2:
    Path(name).touch()
    with open(name, "wb", buffering=0) as file:
        children.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file))
        for _ in range(3):
            file.write(os.urandom(size))
            commit()
    check(name)
for size in (5, 3):
    os.truncate("large", size)
    check("large")
"""
    committing(active(start(host)), code)


@pytest.mark.long
def test_commits_do_not_read_an_open_log(host):
    size, commits = 1 << 20, 100
    (host.folder / "log").write_bytes(bytes(size))
    counters = Path(f"/proc/{active(start(host)).worker.process.pid}/io")
    before = int(counters.read_text().split()[1])
    script(host, f"log = open('log', 'ab', buffering=0)\nfor _ in range({commits}): log.write(b'line'); commit()")
    assert int(counters.read_text().split()[1]) - before < size * commits / 2


@contextmanager
def mounted(point, *source):
    execute("mount", *source, point)
    try:
        yield
    finally:
        execute("umount", "--lazy", point)


@as_root
def test_volumes_that_are_mounted_later_are_replicated(host, tmp_path):
    (host.folder / "my media").mkdir()
    for path in (host.folder / "settings", tmp_path / "outside"):
        path.touch()
    active(start(host))
    with mounted(host.folder / "my media", "-t", "tmpfs", "none"):
        committing(host, "for name in ('my media/a', 'my media/b'): Path(name).write_text('x'); check(name)")
    with mounted(host.folder / "settings", "--bind", tmp_path / "outside"):
        committing(host, "for text in ('a', 'bb', 'ccc'): Path('settings').write_text(text); check('settings')")
    assert stored_paths(host) == ["my media", "my media/a", "my media/b", "settings"]


@as_root
def test_files_that_a_volume_takes_along_stay_stored(host):
    """A write after the unmount makes `run` look at the path, as an event that it reads late does."""
    media = host.folder / "media"
    media.mkdir()
    active(start(host))
    with ExitStack() as files:
        with mounted(media, "-t", "tmpfs", "none"):
            script(host, "os.mkdir('media/new'); [Path('media', name).touch() for name in ('a', 'new/b', 'c')]; commit()")
            held = [files.enter_context(open(media / name, "ab", buffering=0)) for name in ("a", "new/b")]
        for file in held:
            file.write(b"x")
    script(host, "commit()")
    assert stored_paths(host) == ["media", "media/a", "media/c", "media/new", "media/new/b"]
    assert not any(media.iterdir()) and "media is not replicated at present" in host.log()
    script(host, "os.rmdir('media'); commit()")
    assert stored_paths(host) == []


@as_root
@pytest.mark.long
def test_a_later_volume_that_is_missing_at_a_restart_is_no_deletion(host):
    (host.folder / "media").mkdir()
    (host.folder / "other").touch()  # a folder without any file counts as missing anyway
    active(start(host, lease="6s"))
    with mounted(host.folder / "media", "-t", "tmpfs", "none"):
        script(host, "Path('media/a').write_text('kept'); commit()")
        host.kill()  # after an orderly end, no missing file counts as deleted
    script(active(start(host, lease="6s")), "commit()")
    assert stored_paths(host) == ["media", "media/a", "other"] and (host.folder / "media/a").read_text() == "kept"


@as_root
def test_directories_beyond_the_limit_of_watches_are_scanned(host):
    limited = ("unshare", "-r", "sh", "-ec", 'echo 8 > /proc/sys/user/max_inotify_watches; exec "$@"', "sh")
    host.spawn_command(*limited, *host.run_words(("--one-instance", "--files", "*"), ANNOUNCED))
    code = """
for number in range(10):
    os.makedirs(f"{number}/in")
commit()
for name, text in [("a", "1"), ("a", "22"), ("b", "3")]:
    Path("9/in", name).write_text(text)
    check(f"9/in/{name}")
os.remove("9/in/a")
commit()
"""
    committing(active(host), code)
    assert stored_paths(host)[-2:] == ["9/in", "9/in/b"] and host.log().count("cannot watch all directories") == 1


@pytest.mark.long
def test_unsafe_files_are_reported_while_they_are_in_use(host):
    names, http = ("mapped", "overwritten", "log", "cache"), free_address()
    for name in names:
        (host.folder / name).write_bytes(bytes(4096))
    active(start(host, "--http", http, "--except", "cache"))
    mapped, overwritten, log, cache = files = [os.open(host.folder / name, os.O_RDWR) for name in names]
    os.lseek(log, 0, os.SEEK_END)

    def fetch(path):
        with urlopen(f"http://{http}/{path}", timeout=20) as answer:
            return answer.read().decode()

    def are_logged():
        os.write(log, b"line")
        for file in (overwritten, cache):
            os.pwrite(file, os.urandom(8), 100)
        return host.log().count("may get it damaged") == 2

    def status(*options):
        return execute(PROGRAM, "status", "--check", *options, host.dir, check=False)

    with mmap.mmap(mapped, 0), mmap.mmap(cache, 0):
        wait_until(are_logged, 70, host.log)
        for text in (
            host.log(),
            status().stderr,
            wait_until(lambda: "damaged." in (it := fetch("status.json")) and it, 10, "the page"),
        ):
            assert [name for name in names if f"{host.folder}/{name} is" in text] == ["mapped", "overwritten"]
            assert "--mount" in text and "--except" in text
        assert status().returncode == 1 and len(json.loads(status("--json").stdout)["program"]["unsafe_files"]) == 2
        assert "\ndqlitepy_files_unsafe 2\n" in fetch("metrics")
    for file in files:
        os.close(file)
    wait_until(lambda: "\ndqlitepy_files_unsafe 0\n" in fetch("metrics") and status().returncode == 0, 70, host.log)


@pytest.mark.long
def test_journals_are_reported_but_logs_are_not(host):
    names = ("20240101.log", "level/LOG", "level/000003.log", "appendonly.aof.1.incr.aof")
    (host.folder / "level").mkdir()
    for name in (*names, "level/CURRENT"):
        (host.folder / name).touch()
    active(start(host))
    files = [os.open(host.folder / name, os.O_WRONLY) for name in names]
    for file in files:
        os.write(file, b"record")
    wait_until(lambda: host.log().count("may get it damaged") >= 2, 20, host.log)
    status = execute(PROGRAM, "status", "--check", host.dir, check=False)
    assert status.returncode == 1 and tuple(name for name in names if name in status.stderr) == names[2:]
    for file in files:
        os.close(file)


@pytest.mark.long
@pytest.mark.needs("git")
def test_changing_repositories_and_inexact_rounds_are_reported(host):
    def commit_to(name):
        execute("git", "init", "-q", host.folder / name)
        execute("git", "-C", host.folder / name, "-c", "user.name=a", "-c", "user.email=a@b", "commit", "--allow-empty", "-ma")

    def are_logged():
        for _ in range(2000):
            for name, mode in (("counter", "r+b"), ("log", "ab"), ("draft", "wb")):
                with open(host.folder / name, mode) as file:
                    file.write(os.urandom(8))
            (host.folder / "draft").rename(host.folder / "replaced")
        return "counter is overwritten while it is copied" in host.log() and "Git repository" in host.log()

    def fetch(path):
        with urlopen(f"http://{http}/{path}", timeout=20) as answer:
            return answer.read().decode()

    commit_to("resting")
    (host.folder / "counter").touch()
    active(start(host, "--http", http := free_address(), "--except", "draft"))
    commit_to("busy")
    wait_until(are_logged, 60, host.log)
    status = execute(PROGRAM, "status", "--check", host.dir, check=False)
    page = wait_until(lambda: "counter is" in (it := fetch("status.json")) and it, 10, "the page")
    for text in (status.stderr, page):
        names = ("busy/.git", "counter", "resting/.git", "log", "replaced")
        assert tuple(name for name in names if f"{host.folder}/{name} is" in text) == names[:2]
    assert status.returncode == 1 and "\ndqlitepy_files_unsafe 2\n" in fetch("metrics")


@as_root
@pytest.mark.long
def test_a_volume_on_top_of_the_mount_fails_commits(host):
    early, cache, late = points = [host.folder / name for name in ("early", "cache", "my media")]
    for point in points:
        point.mkdir()

    def status():
        return execute(PROGRAM, "status", "--check", host.dir, check=False)

    with mounted(early, "-t", "tmpfs", "none"):
        try:
            active(start(host, "--mount", "--except", "cache"))
            with mounted(cache, "-t", "tmpfs", "none"):
                script(host, "Path('early/a').touch(); commit('before')")
                with mounted(late, "-t", "tmpfs", "none"):
                    assert "disk I/O error" in script(host, "Path('my media/a').touch(); commit('lost')", check=False).stderr
                    found = status()
                    assert found.returncode == 1 and [it for it in points if f"{it} cannot" in found.stderr] == [late]
                    assert "was mounted after" in host.log()
                script(host, "commit('after')")
            assert host.rows("app.db") == ["before", "after"] and "early/a" in stored_paths(host)
            wait_until(lambda: status().returncode == 0, 20, host.log)
        finally:
            host.stop()


@as_root
@pytest.mark.long
def test_a_write_by_root_keeps_set_id_bits_on_the_mount(host):
    path = host.folder / "tool"
    path.write_text("a")
    active(start(host, "--mount"))
    path.chmod(0o6755)
    with path.open("a") as file:
        file.write("b")
    host.stop()
    assert path.stat().st_mode & 0o7777 == 0o6755
