"""After a fault inside a transaction, no client stores only its later statements, even if the program ignores all errors."""

import time
from contextlib import ExitStack, closing

import pytest
from support import free_address, wait_until
from support.forwarder import Forwarder

from .clients import KINDS, PARTS, Project, Writer
from .proxy import proxy_to
from .raw import CLOSE, LOST, execute, rows
from .servers import new_database

pytestmark = pytest.mark.needs("node")


class Application(Writer):
    """A writer with a database of its own, which the test reads at `member`."""

    def __init__(self, folder, kind, member, url):
        database = new_database()
        self.reader = member.client(database)
        self.reader.ok(execute(PARTS), CLOSE)
        super().__init__(Project(folder / database, url, member.cluster.token(database)), kind)

    def stored(self, name="first"):
        return [part for (part,) in rows(self.reader.ok(execute("SELECT part FROM parts WHERE name = ?", name), CLOSE))]

    def begin(self, name="first"):
        self.ok("begin")
        self.ok("insert", name, 1)

    def check_loss(self, end="commit"):
        """Continues the lost transaction, and returns the first error."""
        errors = [self.call("insert", "first", part) for part in (2, 3)]
        ending = self.call(end)
        assert self.stored() == [], self.kind
        assert all(errors) and bool(ending) == (end == "commit"), (self.kind, errors, ending)
        self.check_next_transaction()
        return errors[0]

    def check_next_transaction(self):
        self.begin("next")
        assert self.stored("next") == [], self.kind
        self.ok("commit")
        assert self.stored("next") == [1], self.kind


@pytest.fixture
def start(tmp_path):
    with ExitStack() as stack:
        yield lambda kind, member, url=None: stack.enter_context(Application(tmp_path, kind, member, url or member.url))


def begun(applications):
    for application in applications:
        application.begin()
    return applications


@pytest.mark.parametrize("calls_meanwhile", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_member_that_restarts(own_member, start, calls_meanwhile):
    own_member.start()
    applications = begun([start(kind, own_member) for kind in KINDS])
    own_member.kill()
    if calls_meanwhile:
        assert all(application.call("insert", "first", 0) for application in applications)
    own_member.start()
    for application in applications:
        application.check_loss()


@pytest.mark.long
def test_another_member_takes_the_place_of_a_lost_one(trio, start):
    lost, other = trio.followers()
    with closing(Forwarder(free_address(), lost.sql)) as balancer:
        applications = begun([start(kind, other, f"http://{balancer.address}") for kind in KINDS])
        lost.kill()
        balancer.target = other.sql
        trio.settle(roles=False)
        for application in applications:
            application.check_loss()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("kind", KINDS)
def test_a_transaction_on_a_follower_survives_its_leader(trio, start, kind):
    application = start(kind, trio.followers()[0])
    leader = trio.settle()
    application.begin()
    leader.kill()
    application.ok("insert", "first", 2)
    application.ok("commit")
    assert application.stored() == [1, 2]


@pytest.mark.long
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_an_idle_transaction(own_member, start, end):
    own_member.start()
    applications = begun([start(kind, own_member) for kind in KINDS])
    own_member.wait_for_metric("http_sql_expired_transactions_total", len(KINDS))
    for application in applications:
        assert LOST in application.check_loss(end)


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_an_oversized_request_fails_like_any_statement(member, start, kind):
    application = start(kind, member)
    application.begin()
    assert "REQUEST_TOO_LARGE" in application.call("insert", "first", 2, 17 << 20)
    application.ok("insert", "first", 3)
    assert application.stored() == []
    application.ok("commit")
    assert application.stored() == [1, 3]
    application.check_next_transaction()


@pytest.mark.long
def test_python_continues_after_a_pause(own_member, start):
    """This client keeps the baton of a query for its next statement, however late that comes."""
    application = start("python", own_member.start())
    application.ok("query", "SELECT * FROM parts")
    wait_until(lambda: own_member.metric("http_sql_sessions") == 0 or time.sleep(1), 70)
    application.ok("query", "SELECT * FROM parts")
    application.check_next_transaction()


@pytest.mark.long
def test_python_after_a_rollback_by_sqlite(member, start):
    """This client runs a statement with rows as a cursor, and does not ask whether its transaction is still open."""
    application = start("python", member)
    application.begin()
    assert "UNIQUE" in application.call("query", "INSERT OR ROLLBACK INTO parts(rowid) VALUES (1) RETURNING part")
    assert LOST in application.check_loss("rollback")


@pytest.mark.long
@pytest.mark.parametrize("status", [401, 408, 502, 503])
@pytest.mark.parametrize("kind", KINDS)
def test_no_statement_commits_alone_after_an_http_error(member, start, kind, status):
    with proxy_to(member.sql) as proxy:
        application = start(kind, member, proxy.url)
        application.begin()
        proxy.next_status = status
        assert str(status) in application.call("insert", "first", 2)
        application.call("insert", "first", 3)
        application.ok("rollback")
        application.check_next_transaction()
        assert application.stored() == []
