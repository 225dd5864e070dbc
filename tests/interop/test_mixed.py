"""One cluster of our nodes and go-dqlite's: in both orders of joining, each leading in turn, under faults, and a cluster
that changes from one kind to the other under writes."""

import itertools
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import libdqlitepy
from support import checkers
from support import harness
import pytest
import support
from support import wait_until
from support.harness import SQL
from support.network import Loopback
from .mixed import SPARE, STANDBY, VOTER
from .mixed import start

BUSY = 5
LINEARIZABLE, LOCAL_ONLY, STALE = 1, 256, 107

ORDERS = ["theirs ours ours", "ours theirs theirs"]
ORDERS += [pytest.param(order, marks=pytest.mark.long) for order in ("theirs ours theirs", "ours theirs ours", "theirs theirs ours")]
# A round of go-dqlite's looking after roles, and a bit.
ROUND = 33.0


# ---- joining and leading ----


@pytest.mark.parametrize("order", ORDERS)
def test_each_leads_in_turn(place, order):
    """What is written under each leader, through each node, each node reads."""
    nodes = start(place, order)
    written = {}
    for leader in nodes:
        place.lead(leader.address)
        for node in nodes:
            key = f"{place.number(node.address)}-under-{place.number(leader.address)}"
            written[key] = f"value {key}"
            assert node.put(key, written[key])
        for node in nodes:
            assert {key: node.get(key) for key in written} == written
    place.check_processes()


def test_an_open_connection_refuses_another_project_of_theirs(place, another_place):
    ours = place.start("ours")
    with libdqlitepy.connect(addresses=ours.address, database="demo", autocommit=True) as connection:
        assert connection.execute("SELECT * FROM model").fetchall() == []
        ours.stop()
        theirs = another_place.start("theirs", ours.address)
        assert theirs.put("key", "value")
        with pytest.raises(libdqlitepy.Error, match="the wrong cluster answers"):
            connection.execute("DELETE FROM model")
    assert theirs.get("key") == "value"


def test_our_listed_founder_waits_for_two_of_theirs_that_join(place):
    first, *others = place.addresses = [support.free_address() for _ in range(3)]
    with ThreadPoolExecutor() as pool:
        theirs = [pool.submit(place.start, "theirs", address, [first]) for address in others]
        with libdqlitepy.Node(first, place.path / first, cluster=place.addresses) as ours:
            ours.open_db("demo")
            assert theirs[0].result().put("key", "value") and theirs[1].result().get("key") == "value"
            assert ours.query("SELECT value FROM model WHERE key = 'key'") == [{"value": "value"}]
            assert ours.state()["founded"] and set(place.members()) == set(place.addresses)


@pytest.mark.parametrize("process", ["its own", "another"])
def test_ours_joins_theirs_by_client_add(place, process):
    """It was started alone, and is added from the process in which it runs, or from another one."""
    theirs = place.start("theirs")
    assert theirs.put("before", "theirs")
    worker = harness.Worker(Loopback(), 0, place.path, "added")
    place.workers.append(worker)
    address = support.free_address()
    worker.ok("create", id=7, address=address, dir=str(place.path / address))
    worker.ok("start")

    if process == "another":
        place.client("add", id=7, address=address).ok()
    else:
        worker.ok("client", addresses=theirs.address)
        worker.ok("add", id=7, address=address)
    assert place.members() == {theirs.address: VOTER, address: VOTER}
    worker.ok("open_db", db="demo")
    assert worker.ok("query", sql="SELECT value FROM model WHERE key = 'before'") == [{"value": "theirs"}]

    place.addresses.append(address)
    place.lead(address)
    assert theirs.put("after", "ours leads")
    assert worker.ok("query", sql="SELECT value FROM model WHERE key = 'after'") == [{"value": "ours leads"}]
    place.check_processes()


@pytest.mark.parametrize("order", ["ours theirs ours", "theirs ours ours"])
def test_ours_reads_its_own_copy(place, order):
    """Where one of theirs leads, nobody says how much is committed, and ours reads through it."""
    nodes = start(place, order)
    ours = [node for node in nodes if node.kind == "ours"]
    reader = ours[-1]
    for leader in (ours[0], next(node for node in nodes if node.kind == "theirs")):
        place.lead(leader.address)
        reader.worker.ok("read_mode", mode=LINEARIZABLE)
        for number in range(50):
            assert nodes[number % 3].put("key", f"{leader.address} {number}")
            assert reader.get("key") == f"{leader.address} {number}"
        reader.worker.ok("read_mode", mode=LINEARIZABLE | LOCAL_ONLY)
        # It may have read through the leader until now, as long as that changed.
        wanted = harness.OK if leader.kind == "ours" else STALE

        def stays_so():
            """A single read is refused as stale whenever the leader's answer is late."""
            place.lead(leader.address)
            return all(reader.worker.call("query", sql="SELECT * FROM model").code == wanted for _ in range(10))

        wait_until(stays_so, 10, f"code {wanted} ten times in a row")
    place.check_processes()


@pytest.mark.long
@pytest.mark.parametrize("order", ["ours theirs ours", "theirs ours theirs"])
def test_local_reads_while_the_lead_goes_round(place, order):
    """The same rules as in a storm: tests/cluster/storm.py."""
    accounts, balance = 5, 100
    nodes = start(place, order)
    for sql in (
        "CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INTEGER)",
        "CREATE TABLE ledger(k TEXT, source INTEGER, target INTEGER, amount INTEGER)",
        "CREATE TABLE registers(id INTEGER PRIMARY KEY, v TEXT)",
        f"INSERT INTO accounts VALUES {', '.join(f'({number}, {balance})' for number in range(accounts))}",
    ):
        place.sql(sql)
    ours = [node for node in nodes if node.kind == "ours"]
    records = {kind: [] for kind in ("bank", "register", "local", "copy", "bounded")}
    settings = {"db": "demo", "accounts": accounts, "epoch": time.monotonic(), "options": {"timeout": 5000}}
    for node, kind in itertools.product(ours, records):
        name = f"{kind}-{place.number(node.address)}"
        records[kind].append(place.path / name)
        node.worker.ok("write", writer=name, kind=kind, file=str(place.path / name), **settings)
    for leader in nodes * 3:
        place.lead(leader.address)
        time.sleep(1.5)  # the writers work under each leader for this long
    for node in ours:
        node.worker.ok("stop_writers")
    found = {kind: [one for file in files for one in checkers.load(file)] for kind, files in records.items()}
    wrong = checkers.check_registers(found["register"] + found["local"])
    for kind in ("copy", "bounded"):
        wrong += checkers.check_local_totals(found[kind], found["bank"], accounts * balance)
        assert sum(one.outcome == checkers.DONE for one in found[kind]) > 20, kind
    assert not wrong, wrong[:5]
    place.check_processes()


def test_ours_changes_its_address_where_theirs_lead(place):
    """Their leader removes it and adds it at the new address."""
    theirs = [place.start("theirs"), place.start("theirs")]
    ours = place.start("ours")
    place.wait_for_roles(voters=3)
    place.lead(theirs[0].address)
    assert theirs[0].put("before", "value")
    id, moved = place.known_id(ours.address), support.free_address()
    ours.worker.ok("stop")
    ours.worker.quit()
    worker = harness.Worker(Loopback(), 0, place.path, "moved")
    place.workers.append(worker)
    worker.ok("create", id=id, address=moved, dir=str(place.path / ours.address))
    worker.ok("change_address")
    place.addresses.append(moved)
    place.wait_for_roles(voters=3)
    assert place.members() == {theirs[0].address: VOTER, theirs[1].address: VOTER, moved: VOTER}
    worker.ok("open_db", db="demo")
    assert worker.ok("query", sql="SELECT value FROM model WHERE key = 'before'") == [{"value": "value"}]
    place.lead(moved)
    assert theirs[1].put("after", "value")
    place.check_processes()


def test_writes_wait_for_a_lock_that_their_leader_does_not_wait_for(place):
    """go-dqlite's nodes refuse what finds the database locked; ours that follow them wait by themselves."""
    place.start("theirs")
    patient, hasty = place.start("ours"), place.start("ours", options={"busy_timeout": 0})
    place.lead(place.addresses[0])
    with place.connect() as connection:
        connection.begin("IMMEDIATE")
        connection.execute("INSERT INTO model VALUES ('a', 'locked')")
        waits = patient.worker.send("exec", sql="INSERT INTO model VALUES ('b', 'waited')")
        refused = hasty.worker.call("exec", sql="INSERT INTO model VALUES ('c', 'not')")
        assert refused.code == SQL + BUSY and not waits.arrived.is_set()
        connection.commit()
    waits.ok()
    assert dict(place.sql("SELECT key, value FROM model WHERE key < 'd'")) == {"a": "locked", "b": "waited"}


# ---- roles ----


def quiet(places, seconds):
    """Nothing changes: neither the leaders nor the roles."""
    shapes = [place.shape() for place in places]
    pause, until = threading.Event(), time.monotonic() + seconds
    while time.monotonic() < until:
        assert [place.shape() for place in places] == shapes
        pause.wait(0.2)


@pytest.mark.long
def test_two_managers_of_roles_agree(place, another_place):
    """Seven nodes, whoever leads, also after a voter is lost and comes back. Beside them two, of which ours becomes a
    stand-by, which go-dqlite accepts."""
    nodes = start(place, "theirs ours theirs ours ours theirs ours", voters=3, standbys=3, spares=1)
    pair = [another_place.start("theirs"), another_place.start("ours")]
    another_place.wait_for_roles(voters=1, standbys=1)
    for kind in ("theirs", "ours"):
        leader = next(node for node in nodes if node.kind == kind)
        # Whoever did not vote is one voter too many then, and the leader sees to that.
        place.client("assign", id=place.id(leader.address), role=VOTER).ok()
        place.lead(leader.address)
        place.wait_for_roles(voters=3, standbys=3, spares=1)
        lost = next(node for node in nodes if node is not leader and place.members()[node.address] == VOTER)
        lost.kill()
        wait_until(lambda: place.members()[lost.address] == SPARE, 2 * ROUND, lambda: str(place.members()))
        place.wait_for_roles(voters=3, standbys=3, spares=1)
        quiet([place, another_place], ROUND)
        nodes[nodes.index(lost)] = place.start(lost.kind, lost.address)
    quiet([place, another_place], ROUND)
    assert another_place.members() == {pair[0].address: VOTER, pair[1].address: STANDBY}
    place.check_processes()


# ---- the shell ----


def test_the_shell_on_a_mixed_cluster(place, go):
    """Through any voter, whoever leads; stand-bys of either kind name no leader."""
    nodes = start(place, "ours theirs ours theirs", voters=3, standbys=1)
    everyone = ",".join(place.addresses)
    for leader in nodes[:2]:
        place.lead(leader.address)
        members = place.client("cluster").ok()
        for servers in [node.address for node in nodes[:3]] + [everyone]:
            assert go.ask(servers, ".leader") == leader.address
            listed = json.loads(go.ask(servers, ".cluster", "-f", "json"))
            assert [(one["ID"], one["Address"], one["Role"]) for one in listed] == [
                (one["id"], one["address"], one["role"]) for one in members
            ]
        for number, node in enumerate(nodes):
            assert go.ask(everyone, f".weight {node.address} {number + 5}") == ""
            assert go.ask(everyone, f".describe {node.address}") == f"{node.address}|0|{number + 5}"
        assert go.ask(everyone, f"INSERT OR REPLACE INTO model VALUES ('shell', '{leader.kind}')") == ""
        assert [node.get("shell") for node in nodes] == [leader.kind] * 4
    for leader, removed in ((nodes[0], nodes[3]), (nodes[1], nodes[2])):
        place.lead(leader.address)
        assert go.ask(everyone, f".remove {removed.address}") == ""
        assert removed.address not in place.members()
        removed.kill()
    assert nodes[0].put("two", "are left") and nodes[1].get("two") == "are left"
    place.check_processes()


# ---- faults and changes under writes ----


def all_rows(place):
    return sorted(row[0] for row in place.sql("SELECT k FROM log"))


def check_everywhere(place):
    """What each node holds shows while it leads."""
    held = []
    for address in place.addresses:
        wait_until(lambda: place.members().get(address) == VOTER, 60, lambda: str(place.members()))
        place.lead(address)
        held.append(all_rows(place))
    assert held[0] and all(rows == held[0] for rows in held)


@pytest.mark.long
@pytest.mark.parametrize("order", ["theirs ours ours", "ours theirs theirs"])
def test_leader_killed(place, order, capsys):
    nodes = start(place, order)
    writers = [place.write(f"writer{number}") for number in range(3)]
    for number in (0, 1):
        leader = nodes[number]
        place.lead(leader.address)
        for writer in writers:
            writer.wait_for_writes(25)
        leader.kill()
        silence = max(writer.wait_for_write() for writer in writers)
        with capsys.disabled():
            print(f"\n{order}: leader ({leader.kind}) killed, next write on all after {silence:.2f} s")
        nodes[number] = place.start(leader.kind, leader.address)
        place.wait_for_roles(voters=3)
    for writer in writers:
        writer.wait_for_write()
        assert writer.finish() >= 50
    check_everywhere(place)
    place.check_processes()


@pytest.mark.long
def test_ours_was_away_under_a_leader_of_theirs(place):
    """go-dqlite sends all that a member lacks in one message, more than ours would put into one."""
    nodes = start(place, "theirs theirs ours")
    place.lead(nodes[0].address)
    place.sql("CREATE TABLE log (k TEXT, large BLOB)")
    nodes[2].kill()
    for number in range(20):
        place.sql(f"INSERT INTO log VALUES ({number}, zeroblob(900000))")
    nodes[2] = place.start("ours", nodes[2].address)
    assert nodes[2].put("after", "it came back")
    place.lead(nodes[2].address)
    assert nodes[2].get("after") == "it came back"
    place.sql("INSERT INTO log VALUES ('last', zeroblob(900000))")
    check_everywhere(place)
    place.check_processes()


@pytest.mark.parametrize("end", ["stop", pytest.param("kill", marks=pytest.mark.long)])
def test_upgrade_in_place_and_back(place, end, capsys):
    """Node by node from theirs to ours, and one back again, on the same directories and under writes."""
    nodes = start(place, "theirs theirs theirs")
    ids = [place.id(address) for address in place.addresses]
    writers = [place.write(f"writer{number}") for number in range(3)]
    http = place.put_through(nodes)
    for number, kind in [(0, "ours"), (1, "ours"), (2, "ours"), (1, "theirs")]:
        for writer in writers:
            writer.wait_for_writes(25)
        node, began = nodes[number], time.monotonic()
        getattr(node, end)()
        nodes[number] = place.start(kind, node.address)
        took = time.monotonic() - began
        assert nodes[number].put("changed", str(number)) and nodes[number].get("changed") == str(number)
        for writer in writers:
            writer.wait_for_write()
        silence = max(writer.longest_silence(began) for writer in writers)
        with capsys.disabled():
            print(f"\n{end}, node {number + 1} is {kind} after {took:.2f} s; longest time without a write {silence:.2f} s")
    for writer in writers:
        assert writer.finish() >= 100
    http.finish()
    assert [place.id(address) for address in place.addresses] == ids
    check_everywhere(place)
    place.check_processes()
