"""The page interface: consistent snapshots, changes since a version, and commits that the leader has to refuse."""

import ctypes
import random
import struct
from contextlib import closing

import libdqlitepy
import pytest
from support.harness import SLOW_TIMERS, voters
from support.seeds import chosen_seed
from support.wire import EMPTY, RESULT, Failure, Wire, word

PAGE = 4096
SNAPSHOT, PAGES, STAGE, COMMIT_PAGES = range(204, 208)
VERSION, FETCH = 210, 211


class Run(ctypes.Structure):
    _fields_ = [
        *((name, ctypes.c_uint64) for name in ("size", "lineage", "index")),
        *((name, ctypes.c_uint32) for name in ("database_pages", "is_complete", "first_page", "page_count")),
        ("bytes", ctypes.c_void_p),
    ]


class Copy:
    """Follows a database through dqlitepy_session_read_pages."""

    def __init__(self, db):
        self.db, self.version, self.data = db, (0, 0), bytearray()

    def update(self, meanwhile=lambda: None, at=None, code=0):
        """Returns how many pages have arrived, and whether the leader called them complete."""
        runs = []

        @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.POINTER(Run))
        def take(_, pointer):
            run = Run.from_buffer_copy(pointer.contents)
            runs.append((run, ctypes.string_at(run.bytes, run.page_count * PAGE)))
            meanwhile()
            return 0

        numbers = map(ctypes.c_uint64, (self.db._open(), *([at] if at else []), *self.version))
        lib = libdqlitepy._library.lib
        assert (lib.dqlitepy_session_read_pages_at if at else lib.dqlitepy_session_read_pages)(*numbers, take, None) == code
        if code:
            return None
        run = runs[0][0]
        self.version = (run.lineage, run.index)
        self.data = self.data[: run.database_pages * PAGE].ljust(run.database_pages * PAGE, b"\0")
        for run, data in runs:
            self.data[(run.first_page - 1) * PAGE : (run.first_page - 1) * PAGE + len(data)] = data
        return sum(run.page_count for run, _ in runs), bool(run.is_complete)

    def is_current(self):
        fresh = Copy(self.db)
        fresh.update()
        return fresh.data == self.data


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    # Versions and raw connections belong to one leader.
    with voters(tmp_path_factory.mktemp("three"), 3, **SLOW_TIMERS) as members:
        yield members


@pytest.fixture
def db(three, request):
    with closing(three.connect(request.function.__name__)) as db:
        db.execute("CREATE TABLE t(a)")
        db.executemany("INSERT INTO t VALUES (randomblob(?))", [[3000]] * 600)
        yield db


def test_a_hold_keeps_all_databases_at_one_index(three, db):
    chance, index = random.Random(chosen_seed(1)), ctypes.c_uint64()
    with closing(three.connect("holder")) as holder, closing(three.connect("held")) as other:
        copies = [Copy(db), Copy(other)]
        for number in range(20):
            expected = [Copy(it.db) for it in copies]
            for copy in expected:
                copy.update()
            hold = libdqlitepy._library.lib.dqlitepy_session_hold_databases
            assert hold(ctypes.c_uint64(holder._open()), ctypes.byref(index)) == 0
            db.execute("UPDATE t SET a = randomblob(3000) WHERE rowid = ?", [chance.randint(1, 600)])
            other.execute(f"CREATE TABLE t{number}(a)")
            if number % 5 == 4:
                for sql in ("BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"):
                    other.execute(sql)
            (count, _), _ = [copy.update(at=index.value) for copy in copies]
            assert [it.data for it in copies] == [it.data for it in expected] and (count < 5 or number == 0)
        copies[0].update()
        assert copies[0].update(at=index.value)[1] and copies[0].data == expected[0].data
        copies[0].update(at=index.value - 2, code=1004)


def test_changed_pages_keep_a_copy_current(three, db, tmp_path):
    copy, chance = Copy(db), random.Random(chosen_seed(1))
    assert copy.update() == (db.execute("PRAGMA page_count").fetchone()[0], True)
    assert copy.update() == (0, False)
    db.execute("UPDATE t SET a = randomblob(3000) WHERE rowid = 300")
    assert copy.update() == (1, False)
    for _ in range(40):
        number = chance.randrange(1, 40)
        statements = [f"INSERT INTO t VALUES (randomblob({number}0000))", f"DELETE FROM t WHERE rowid % 40 = {number}", "VACUUM"]
        db.execute(chance.choices(statements, [4, 4, 1])[0])
        if chance.random() < 0.5:
            assert not copy.update()[1] and copy.is_current()
    db.dump(tmp_path / "copy.db")
    for break_history in (
        lambda: three.make_leader(three.followers()[0]),
        lambda: db.restore(tmp_path / "copy.db", replace=True),
        lambda: db.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"),
    ):
        break_history()
        assert copy.update()[1] and copy.is_current()


@pytest.mark.smoke
def test_writes_during_a_snapshot_are_not_in_it(three, db, request):
    before, copy = Copy(db), Copy(db)
    before.update()
    with closing(three.connect(request.function.__name__)) as writer:
        copy.update(lambda: writer.execute("UPDATE t SET a = randomblob(3000)"))
    assert copy.data == before.data
    assert not copy.update()[1] and copy.is_current()


def test_fetch_returns_the_pages_of_an_earlier_version(three, db, request):
    before = Copy(db)
    before.update()
    with Wire(three.leader().address) as wire:
        wire.open(request.function.__name__)
        version = wire.call(VERSION, word(0) * 3, VERSION)[:24]
        db.executescript("DELETE FROM t; VACUUM")
        assert wire.call(FETCH, version + word(1) + word(64), PAGES)[8 + 64 * 8 :] == before.data[: 64 * PAGE]
        for first, count in [(0, 1), (1, 0), (1, 65), (2**32 - 1, 2), (2**64 - 1, 1)]:
            with pytest.raises(Failure, match="1 to 64 pages"):
                wire.call(FETCH, version + word(first) + word(count), PAGES)
        for unknown in [word(0) * 3, version[:8] + word(2**60) + version[16:], word(1) + version[8:16] + word(999)]:
            with pytest.raises(Failure, match="lacks the earlier pages"):
                wire.call(FETCH, unknown + word(1) * 2, PAGES)


def stage(wire, first, data):
    numbers = b"".join(word((first + offset) % 2**64) for offset in range(max(len(data) // PAGE, 1)))
    wire.call(STAGE, word(len(numbers)) + numbers + word(len(data)) + data, EMPTY)


def test_deltas_that_give_no_page_change_nothing_and_keep_the_lock(three, db, request):
    copy = Copy(db)
    copy.update()
    has_deltas, wrong_hash, beyond_the_page = 4, b"\1" + bytes(10), struct.pack("<BHH", 0, 2, 511) + bytes(26)
    commits = [([number], wrong_hash) for number in (0, 2, 2**32 + 2, 2**31)]
    commits += [([2], b""), ([], wrong_hash), ([2], beyond_the_page), ([2], bytes(2 * PAGE)), (range(1, 66), 65 * wrong_hash)]
    with Wire(three.leader().address).open(request.function.__name__) as wire:
        wire.execute("BEGIN IMMEDIATE")
        for numbers, deltas in commits:
            blobs = [word(len(it)) + it + bytes(-len(it) % 8) for it in (b"".join(map(word, numbers)), deltas)]
            with pytest.raises(Failure, match="^20.*send whole pages"):
                wire.call(COMMIT_PAGES, word(has_deltas) + b"".join(blobs), RESULT)
        stage(wire, 2, bytes(copy.data[PAGE : 2 * PAGE]))
        wire.call(COMMIT_PAGES, word(0) * 3, RESULT)
    assert copy.is_current()


@pytest.mark.long
def test_no_commit_stops_the_followers(three, db, request):
    copy = Copy(db)
    copy.update()
    size, other = len(copy.data) // PAGE, bytes(PAGE)

    def header(at, data):
        return bytes(copy.data[:at] + data + copy.data[at + len(data) : PAGE])

    grown = header(28, struct.pack(">I", size + 2))
    fields = [(0, b"X"), (16, b"\x04\0"), (18, b"\1\1"), (21, b"\0"), (28, bytes(4)), (44, b"\1"), (56, b"\1"), (92, b"\1")]
    commits = [[(1, header(*field))] for field in fields] + [
        [],
        [(0, other)],
        [(2, other[:8])],
        [(size + 1, other)],
        [(2**64 - 1, other * 2)],
        [(3, other), (2, other)],
        [(1, grown)],
        [(1, grown), (size + 2, other)],
    ]
    with Wire(three.leader().address) as wire:
        for kind, body, message in [(SNAPSHOT, word(0) * 2, "no database"), (PAGES, word(0), "no database")]:
            with pytest.raises(Failure, match=message):
                wire.call(kind, body, kind)
        wire.open(request.function.__name__)
        with pytest.raises(Failure, match="BEGIN IMMEDIATE"):
            stage(wire, 2, other)
        for commit in commits:
            wire.execute("BEGIN IMMEDIATE")
            with pytest.raises(Failure, match="^21"):
                for first, data in commit:
                    stage(wire, first, data)
                wire.call(COMMIT_PAGES, word(0) * 3, RESULT)
            wire.execute("COMMIT")
        for end in ("COMMIT", "ROLLBACK", None):
            wire.execute("BEGIN IMMEDIATE")
            stage(wire, 2, other)
            if end:
                wire.execute(end)
    db.executescript("BEGIN IMMEDIATE; ROLLBACK")
    assert copy.is_current()

    # Pages that are no b-tree harm this database only.
    with Wire(three.leader().address).open(request.function.__name__) as wire:
        wire.execute("BEGIN IMMEDIATE")
        stage(wire, 1, header(100, b"\xff" * 3996) + random.Random(2).randbytes((size - 1) * PAGE))
        wire.call(COMMIT_PAGES, word(0) * 3, RESULT)
    assert copy.update() == (size, False)
    for member in three.nodes:
        three.make_leader(member)
        assert copy.is_current()
        with closing(three.connect("another.db")) as another:
            another.execute(f"CREATE TABLE t{member.number}(a)")
