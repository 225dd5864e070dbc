"""A queued SELECT that is answered in the call that submits it behaves like one that a thread runs."""

import random
import select
import struct
import threading
from contextlib import ExitStack, closing
from ctypes import POINTER, byref, c_char_p, c_int, c_uint64, cast, create_string_buffer, string_at
from dataclasses import dataclass, field

import libdqlitepy
import pytest
import support
from libdqlitepy import _steps
from libdqlitepy._library import Completion, Handle, Value, lib, taken
from support.metrics import metric_values
from support.seeds import chosen_seed

TIMEOUT, UNKNOWN, INTERRUPTED, ERROR, ABORT = 100, 101, 104, 1001, 1004
READ = "SELECT v FROM t WHERE id = ?"
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
SESSIONS = 3
FORMS = ["text", "values", "request"]


def immediate_reads():
    return max(metric_values(libdqlitepy.metrics(), "immediate_reads_total"))


def request_for(key):
    request = struct.pack(f"<I{len(READ)}sIBq", len(READ), READ.encode(), 1, 1, key)
    return request, c_uint64(len(request))


class Queue:
    def __init__(self):
        self.handle, self.descriptor, self.token = Handle(), c_int(), 0
        assert lib.dqlitepy_queue_open(0, byref(self.handle)) == lib.dqlitepy_queue_fd(self.handle, byref(self.descriptor)) == 0

    def close(self):
        lib.dqlitepy_queue_close(self.handle)

    def submit(self, function, db, *arguments):
        self.token += 1
        assert function(self.handle, c_uint64(self.token), Handle(db._open()), *arguments) == 0
        return self.token

    def exec(self, db, sql):
        return self.submit(lib.dqlitepy_queue_session_exec, db, sql.encode(), -1, None, 0)

    def query(self, db, sql, values=None):
        arguments = c_char_p(sql.encode()), c_uint64(len(sql)), cast(values, POINTER(Value)), c_uint64(bool(values))
        return self.submit(lib.dqlitepy_queue_session_query, db, *arguments)

    def read(self, db, key, form="values"):
        if form == "text":
            return self.query(db, READ.replace("?", str(key)))
        if form == "values":
            return self.query(db, READ, (Value * 1)(Value(type=1, integer=key)))
        return self.submit(lib.dqlitepy_queue_session_request, db, 0, *request_for(key))

    def read_direct(self, db, form, room=256):
        """Returns the value of key 1, or None if it arrives through the queue."""
        if form == "request":
            answer = create_string_buffer(b"?" * room)
            self.submit(lib.dqlitepy_queue_session_request_direct, db, 0, *request_for(1), answer, c_uint64(room))
            (size,) = struct.unpack_from("<Q", answer)
            assert answer.raw[8 + size :] == b"?" * (room - 8 - size) + b"\0"
            return struct.unpack_from("<q", answer, size)[0] if size else None
        self.token += 1
        statement = db._statements[READ].handle  # its last run has bound the key
        first = _steps.read_queued(self.handle.value, self.token, statement, Handle(), 0)
        return None if first == 0 else first[2][0][0]

    def is_ready(self, seconds=0):
        return bool(select.select([self.descriptor.value], [], [], seconds)[0])

    def poll(self):
        """Returns the token, the code and the value of the oldest result, or None."""
        result, count, value = Completion(), c_uint64(), None
        assert lib.dqlitepy_queue_poll(self.handle, byref(result), 1, byref(count)) == 0
        if not count.value:
            return None
        if result.handle:
            [(value,)] = _steps.fetch(result.handle)[1]
            assert lib.dqlitepy_rows_close(result.handle) == 0
        elif result.message and not result.code:
            (value,) = struct.unpack("<q", string_at(result.message, result.tail)[-8:])
        taken(result.message) if result.code else lib.dqlitepy_free(result.message)
        return result.token, result.code, value

    def next(self):
        assert self.is_ready(60)
        return self.poll()[1:]

    def read_at_once(self, db, form="values"):
        """Reads until the session has its pages and answers at once. It would then do so again."""
        for _ in range(1000):
            before = immediate_reads()
            for _ in range(10):
                self.read(db, 0, form)
                assert self.next() == (0, 0)
            if immediate_reads() == before + 10:
                return
        raise AssertionError("threads have answered")


@pytest.fixture(scope="module")
def leader(tmp_path_factory):
    with libdqlitepy.Node(support.free_address(), tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def queues():
    with ExitStack() as stack:
        yield [stack.enter_context(closing(Queue())) for _ in range(3)]


@pytest.fixture
def sessions(leader):
    with ExitStack() as stack:
        opened = [libdqlitepy.connect(leader, "at_once.db", autocommit=True, read_mode="linearizable") for _ in range(SESSIONS)]
        all_sessions = [stack.enter_context(closing(it)) for it in opened]
        all_sessions[0].executescript("DROP TABLE IF EXISTS t; CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        all_sessions[0].executemany("INSERT INTO t VALUES (?, 0)", [(key,) for key in range(2 * SESSIONS)])
        yield all_sessions


@pytest.mark.parametrize("form", FORMS)
def test_each_form_of_a_query_is_answered_at_once(sessions, queues, form):
    queues[0].read_at_once(sessions[0], form)


@pytest.mark.parametrize("form", ["statement", "request"])
def test_a_direct_answer_bypasses_the_queue_but_overtakes_no_result(sessions, queues, form):
    db, queue = sessions[0], queues[0]
    db.execute("UPDATE t SET v = 7 WHERE id = 1")
    db.execute(READ, (1,))

    def are_direct():
        """Longer series would fail on a busy machine, where some attempts run out of time."""
        for _ in range(100):
            if (value := queue.read_direct(db, form)) is None:
                assert queue.next() == (0, 7)
                return False
            assert value == 7 and not queue.is_ready()
        return True

    assert any(are_direct() for _ in range(10_000)) and queue.poll() is None
    earlier = queue.read(sessions[1], 0)
    assert queue.is_ready(60) and queue.read_direct(db, form) is None
    assert [queue.is_ready(60) and queue.poll() for _ in range(2)] == [(earlier, 0, 0), (earlier + 1, 0, 7)]


def test_an_answer_without_room_arrives_through_the_queue(sessions, queues):
    db, queue, rooms = sessions[0], queues[0], []
    queue.read_at_once(db, "request")
    for room in range(8, 100):
        if queue.read_direct(db, "request", room) is None:
            assert queue.next() == (0, 0)
        else:
            rooms.append(room)
    assert min(rooms) > 48


def test_a_read_waits_for_a_request_on_another_queue(sessions, queues):
    (db, holder, _), (first, second, _) = sessions, queues
    holder.execute("BEGIN IMMEDIATE")
    second.read_at_once(db)
    first.exec(db, "UPDATE t SET v = 7 WHERE id = 1")
    second.read(db, 1)
    assert not second.is_ready()
    holder.execute("COMMIT")
    assert (second.next(), first.poll()[1]) == ((0, 7), 0)


def test_a_read_behind_an_unseen_failure_does_not_run(sessions, queues):
    db, queue = sessions[0], queues[0]
    queue.read_at_once(db)
    queue.exec(db, "BEGIN WRONGLY")
    assert queue.is_ready(60)
    queue.read(db, 1)
    assert [queue.next(), queue.next()] == [(ERROR, None), (ABORT, None)]
    queue.read_at_once(db)


def test_submitting_does_not_wait_for_a_running_call(leader, sessions, queues):
    db, queue, codes = sessions[0], queues[0], []
    queue.read_at_once(db)
    run = threading.Thread(target=lambda: codes.append(lib.dqlitepy_session_exec(db._open(), ENDLESS.encode(), -1, None, None)))
    run.start()
    with libdqlitepy.Client([leader.address]) as client:
        support.wait_until(lambda: "RECURSIVE" in str(client.sessions()))
    queue.read(db, 1)
    assert not queue.is_ready()
    lib.dqlitepy_session_interrupt(db._open())
    run.join()
    assert (codes, queue.next()) == ([INTERRUPTED], (0, 0))


def test_a_long_read_moves_to_a_thread_where_it_can_be_cancelled_and_time_out(sessions, queues):
    db, queue = sessions[0], queues[0]
    queue.read_at_once(db)
    assert lib.dqlitepy_queue_cancel(queue.handle, queue.query(db, ENDLESS)) == 0
    assert queue.next() == (INTERRUPTED, None)
    queue.read_at_once(db)
    assert lib.dqlitepy_session_set_timeout(db._open(), 100) == 0
    queues[1].query(db, ENDLESS)
    assert queues[1].next() == (TIMEOUT, None)


def test_errors_arrive_as_results(sessions, queues):
    queues[0].read_at_once(sessions[0])
    for sql in ["SELECT nothing", "SELECT abs(-9223372036854775807 - 1)", "SELECT 1; SELECT 2"]:
        queues[0].query(sessions[0], sql)
        assert queues[0].next() == (ERROR, None)


def test_a_queue_that_is_not_polled_leaves_reads_to_threads(sessions, queues):
    """No read takes less than a microsecond, so at most 2,000 fit between two polls."""
    db, queue = sessions[0], queues[0]
    queue.read_at_once(db)
    before = immediate_reads()
    tokens = [queue.read(db, 1) for _ in range(2500)]
    assert immediate_reads() - before <= 2000
    assert [queue.is_ready(60) and queue.poll() for _ in tokens] == [(token, 0, 0) for token in tokens]
    queue.read_at_once(db)


@dataclass
class Call:
    """Its times count the model's events."""

    session: int
    key: int
    began: int
    is_queued: bool
    written: int | None = None
    ended: int | None = None
    code: int = 0
    value: int | None = None
    is_cancelled: bool = False


@dataclass
class Model:
    """Session s writes rising values, to key s through the queues and to key SESSIONS + s by blocking calls."""

    sessions: list
    queues: list
    chance: random.Random
    calls: list = field(default_factory=list)
    unpolled: dict = field(default_factory=dict)
    time: int = 0

    def tick(self):
        self.time += 1
        return self.time

    def step(self):
        session, place = self.chance.randrange(SESSIONS), self.chance.randrange(len(self.queues))
        db, queue = self.sessions[session], self.queues[place]
        key = self.chance.choice([session, session, self.chance.randrange(2 * SESSIONS)])
        action = self.chance.choices(
            ["read", "write", "read now", "write now", "cancel", "poll", "drain"], [40, 6, 4, 2, 1, 15, 20]
        )[0]
        if action == "read":
            self.add(Call(session, key, self.tick(), True), place, queue.read(db, key, self.chance.choice(FORMS)))
        elif action == "write":
            call = Call(session, session, self.tick(), True, written=self.time)
            self.add(call, place, queue.exec(db, f"UPDATE t SET v = {call.written} WHERE id = {call.key}"))
        elif action == "read now":
            call = Call(session, key, self.tick(), False)
            [(call.value,)] = db.execute(READ, (key,)).fetchall()
            self.add(call)
        elif action == "write now":
            call = Call(session, SESSIONS + session, self.tick(), False, written=self.time)
            db.execute("UPDATE t SET v = ? WHERE id = ?", (call.written, call.key))
            self.add(call)
        elif action == "cancel" and self.unpolled:
            place, token = self.chance.choice(list(self.unpolled))
            self.unpolled[place, token].is_cancelled |= lib.dqlitepy_queue_cancel(self.queues[place].handle, token) == 0
        elif action == "poll":
            self.poll(place)
        elif action == "drain":
            self.drain()

    def add(self, call, *ticket):
        self.calls.append(call)
        if ticket:
            self.unpolled[ticket] = call
        else:
            call.ended = self.tick()

    def poll(self, place):
        """Returns False without a result. A result implies those of its session's earlier requests, on any queue."""
        if not (result := self.queues[place].poll()):
            return False
        call = self.unpolled.pop((place, result[0]))
        call.code, call.value, call.ended = *result[1:], self.tick()
        assert call.code == 0 or (call.is_cancelled and call.code in (INTERRUPTED, UNKNOWN)), call
        for (other, _), earlier in list(self.unpolled.items()):
            if earlier.session == call.session and earlier.began < call.began and not (call.is_cancelled or earlier.is_cancelled):
                while not earlier.ended:
                    assert other != place and self.poll(other), (earlier, call)
        return True

    def drain(self):
        while self.unpolled:
            place, _ = next(iter(self.unpolled))
            assert self.queues[place].is_ready(60) and self.poll(place)

    def check(self):
        writes = [it for it in self.calls if it.written and it.code != INTERRUPTED]
        for read in (it for it in self.calls if not it.written and it.code == 0):
            is_ordered = read.is_queued and read.key == read.session
            possible = [it for it in writes if it.key == read.key and it.began < (read.began if is_ordered else read.ended)]
            certain = max((it.written for it in possible if it.code == 0 and (is_ordered or it.ended < read.began)), default=0)
            assert read.value >= certain and read.value in [0, *(it.written for it in possible)], (read, certain)


@pytest.mark.parametrize("steps", [2000, pytest.param(20_000, marks=pytest.mark.long)])
def test_a_random_mix_of_calls_keeps_order_and_sees_each_write(sessions, queues, steps):
    for db in sessions:
        queues[0].read_at_once(db)
    model, before = Model(sessions, queues, random.Random(chosen_seed(steps))), immediate_reads()
    for _ in range(steps):
        model.step()
    model.drain()
    model.check()
    assert steps / 50 < immediate_reads() - before < sum(it.is_queued and not it.written for it in model.calls)
