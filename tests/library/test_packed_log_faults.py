"""A packed log under kills and errors during a switch, and with damaged files. A loss on all members fails the check."""

import errno
import shutil
import time
from pathlib import Path

import pytest
import support
from support import damage, program, wait_until
from support.harness import OK
from support.log_formats import MARK, PACKED, Model, contents, format_of, is_packed, packed_segments
from support.storage import faulty_disk, stored

from .page_files import check

KILL = 0
# A function of failing_calls.c, and the files on which it fails.
SITES = [f"{call} *" for call in ("sync", "write", "rename", "remove")]


def switch(node, packs):
    node.restart(**{PACKED: "yes" if packs else "no"})
    assert is_packed(node.dir) == packs


@pytest.mark.parametrize(
    ("packs", "site", "code"),
    [
        (True, f"write {MARK}/*", KILL),
        (False, "rename tmp-0*", KILL),
        (False, f"remove {MARK}*", KILL),
        *(
            pytest.param(packs, site, code, marks=pytest.mark.long)
            for packs in (True, False)
            for site in SITES
            for code in (KILL, errno.EIO)
        ),
    ],
)
def test_a_switch_is_interrupted_at_each_call(tmp_path, packs, site, code):
    preload = faulty_disk(tmp_path, Path(support.__file__).with_name("failing_calls.c").read_text())
    with stored(tmp_path, ["file"], auto_recovery=0) as one:
        node, model = one[1], Model(one)
        node.variables |= {**preload, "DQLITEPY_TEST_FAULTY_DIR": str(node.dir), "DQLITEPY_TEST_WITHOUT_AIO": ""}
        for _ in range(2):
            switch(node, not packs)
            model.write()
        node.kill()
        shutil.copytree(node.dir, tmp_path / "before", ignore=shutil.ignore_patterns("reserve"))
        for passing in range(100):
            node.fault("calls").write_text("")
            node.fault("fault").write_text(f"{site} {code} {passing} 1")
            node.variables[PACKED] = "yes" if packs else "no"
            reply = node.begin().wait()
            node.kill()
            node.fault("fault").unlink()
            assert is_packed(node.dir) == packs or reply.code != OK
            if node.fault("calls").stat().st_size <= passing:
                break
            assert not [it for it in damage.inspect(node.dir)["problems"] if it["severe"]]
            # The next start completes the switch, or undoes it.
            switch(node, passing % 2 == 0)
            model.check()
            node.kill()
            node.wipe()
            shutil.copytree(tmp_path / "before", node.dir)
        assert 0 < passing < 99


@pytest.mark.parametrize("kind", damage.KINDS)
def test_a_lone_node_refuses_a_damaged_segment_and_changes_nothing(tmp_path, kind):
    with stored(tmp_path, ["packed"]) as one:
        node, model = one[1], Model(one).write()
        node.restart()
        model.write()
        wait_until(lambda: damage.is_recorded(node.dir), what="the manifest")
        node.kill()
        for segment, packs in zip(packed_segments(node.dir), model.rng.sample(["yes", "no"], 2), strict=True):
            whole = segment.read_bytes()
            damage.put(segment, damage.KINDS[kind](whole, model.rng))
            if segment.exists() and segment.read_bytes() == whole:
                continue
            before, node.variables[PACKED] = contents(node.dir), packs
            assert program.run("doctor", node.dir).returncode == 1
            assert "damaged" in node.begin().wait().error
            node.kill()
            assert contents(node.dir) == before
            segment.write_bytes(whole)
        node.start()
        model.check()


def test_a_copy_without_the_mark_is_whole(tmp_path):
    """`cp` without -r leaves the folder out."""
    with stored(tmp_path, ["packed"], auto_recovery=0) as one:
        model = Model(one).write()
        one[1].kill()
        shutil.rmtree(one[1].dir / MARK)
        assert "mode, packed log" in program.run("doctor", one[1].dir).stdout
        one[1].restart(**{PACKED: ""})
        model.check()
        assert not is_packed(one[1].dir)


@pytest.mark.parametrize("mode", ["file", "packed"])
@pytest.mark.long
def test_writes_that_all_members_have_lost_fail_the_check_until_their_next_start(tmp_path, mode):
    def restart(damaged):
        cluster.settle()
        for node in cluster.nodes:
            wait_until(lambda node=node: damage.is_recorded(node.dir), what="the manifest")
        for node in [*cluster.followers(), cluster.leader()]:
            node.kill()
        for segment in (path for node in damaged for path in damage.in_order(node.dir, "open-*") if format_of(path)):
            segment.write_bytes(b"\7" + segment.read_bytes()[1:])
        cluster.start().settle()
        wait_until(lambda: not list(tmp_path.glob("*/in-doubt")), 60)

    with stored(tmp_path, [mode] * 3) as cluster:
        model = Model(cluster).write()
        restart(cluster.nodes[:1])
        model.check()
        wait_until(lambda: check(cluster).returncode == 0, 30, lambda: check(cluster).stderr)
        restart([])
        model.write()
        restart(cluster.nodes)
        # The log grows beyond its former end.
        model.write(20)
        done = check(cluster)
        assert done.returncode == 1 and "has lost writes" in done.stderr and "restore a backup" in done.stderr, done
        restart([])
        wait_until(lambda: check(cluster).returncode == 0, 30, lambda: check(cluster).stderr)


def test_extract_does_not_need_a_readable_mark(tmp_path):
    with stored(tmp_path, ["packed"]) as one:
        model = Model(one).write()
        one[1].kill()
        shutil.rmtree(one[1].dir / MARK)
        (one[1].dir / MARK).touch()
        done = program.run("extract", one[1].dir, tmp_path / "out")
        assert done.returncode == 0, done.stderr
        model.check(tmp_path / "out")


@pytest.mark.parametrize(("mode", "other_ran_last"), [("packed", True), ("packed", False), ("file", True)])
def test_a_segment_that_another_program_has_set_aside_is_named(tmp_path, mode, other_ran_last):
    """The log reaches its end again, as after a leader has sent the entries. tests/interop has the real go-dqlite."""
    with stored(tmp_path, [mode]) as one:
        node, model = one[1], Model(one).write(1)
        node.stop()
        node.kill()
        segment = max(node.dir.glob("0*"))
        aside = shutil.copy(segment, segment.with_name(f"corrupt-{time.time_ns()}-{segment.name}"))
        if other_ran_last:
            (node.dir / ".probe").unlink()
        if mode == "packed" and other_ran_last:
            assert aside.name in node.begin().wait().error
            aside.unlink()
        assert program.run("doctor", node.dir).returncode == 0
        node.restart()
        model.check()
        assert not aside.exists() or aside.name in node.log()
