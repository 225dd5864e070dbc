"""After damage, `status --check` tells writes that may have been acknowledged from those that cannot have been."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from support import damage, wait_until
from support.log_formats import format_of
from support.storage import stored

from .page_files import check


def wait_for_stored_voters(cluster):
    """The damage also takes the log's member lists."""
    wait_until(lambda: all((node.dir / "cluster.yaml").read_text().count("Role: 0") == 3 for node in cluster.nodes))


def kill_and_damage(*nodes):
    for node in nodes:
        wait_until(lambda node=node: damage.is_recorded(node.dir), what="the manifest")
    for node in nodes:
        node.kill()
    for segment in (path for node in nodes for path in damage.in_order(node.dir, "open-*") if format_of(path)):
        segment.write_bytes(b"\7" + segment.read_bytes()[1:])


def start(*nodes):
    for reply in [node.begin() for node in nodes]:
        reply.ok()
    wait_until(lambda: not any((node.dir / "in-doubt").exists() for node in nodes), 60)


def test_the_entries_of_a_new_leader_do_not_hide_a_loss(tmp_path):
    with stored(tmp_path, ["file"] * 3) as cluster:
        wait_for_stored_voters(cluster)
        leader, (follower, absent) = cluster.leader().open_db(), cluster.followers()
        leader.exec("CREATE TABLE t(a)")
        cluster.settle()
        absent.kill()
        leader.exec("INSERT INTO t VALUES (1)")
        kill_and_damage(follower, leader)
        start(*cluster.nodes)
        assert not cluster.settle().open_db().query("SELECT * FROM t")
        done = check(cluster)
        assert done.returncode == 1 and "has lost writes" in done.stderr, done


def test_entries_that_an_intact_majority_lacks_are_no_loss(tmp_path):
    with stored(tmp_path, ["file"] * 3) as cluster, ExitStack() as stack, ThreadPoolExecutor() as pool:
        wait_for_stored_voters(cluster)
        connections = [
            stack.enter_context(closing(cluster.connect(f"{number}.db", check_same_thread=False))) for number in range(4)
        ]
        for connection in connections:
            for statement in ("CREATE TABLE t(a)", "BEGIN", "INSERT INTO t VALUES (zeroblob(600000))"):
                connection.execute(statement)
        leader, followers = cluster.settle(), cluster.followers()
        end = damage.inspect(leader.dir)["last_index"]
        for node in followers:
            node.worker.pause()
        for connection in connections:
            pool.submit(connection.execute, "COMMIT")
        wait_until(lambda: damage.inspect(leader.dir)["last_index"] > end + 1, what="entries that are not committed")
        kill_and_damage(leader)
        for node in followers:
            node.kill()
        start(*followers)
        cluster.leader()
        start(leader)
        wait_until(lambda: check(cluster).returncode == 0, 10, lambda: check(cluster).stderr)
