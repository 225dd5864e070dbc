"""A program adds and deletes rows and the files that they name. After a restore from any kind of backup, each row has its file.

DQLITEPY_TEST_BACKUPS="SEED ROUNDS" chooses the run.
"""

import os
import random
import shutil
import signal
from contextlib import contextmanager

import pytest
from support import PROGRAM, wait_until
from support.harness import Process
from support.seeds import chosen_seed

from .file_hosts import active, script, start, switch
from .file_pairs import wait_for_plans
from .hosts import execute
from .room import poll

SEED, ROUNDS = map(int, os.environ.get("DQLITEPY_TEST_BACKUPS", f"{chosen_seed(1)} 1").split())
EVENTS = ["restart", "switch", "transfer"]


class Model:
    def __init__(self, hosts, chance):
        self.hosts, self.cluster, self.chance, self.rows = hosts, hosts(3), chance, []
        self.start()
        self.cluster.wait_for_voters()

    def start(self):
        self.active = active(*[host.ready() for host in [start(host) for host in self.cluster.nodes]])

    def work(self):
        """Deletes some of the rows, and adds others. Returns the rows."""
        deleted = self.chance.sample(self.rows, (len(self.rows) + 1) // 2)
        added = [f"file{self.chance.getrandbits(48)}" for _ in range(self.chance.randint(2, 6))]
        steps = [f"db.execute('DELETE FROM t WHERE a = ?', [{name!r}]); os.remove({name!r})" for name in deleted]
        steps += [f"Path({name!r}).write_text({name!r} * 999); commit({name!r})" for name in added]
        self.chance.shuffle(steps)
        script(self.active, "\n".join(steps))
        self.rows = sorted({*self.rows, *added} - {*deleted})
        return self.rows

    def disturb(self, plans=3):
        """Ends when the active host has had the time to free the deleted files."""
        for event in self.chance.sample(EVENTS, self.chance.randint(1, len(EVENTS))):
            print(event, flush=True)
            if event == "restart":
                for host in self.cluster.nodes:
                    host.kill()
                self.start()
            elif event == "switch":
                self.active = switch(self.chance.choice([it for it in self.cluster.nodes if it is not self.active]))
            else:
                execute(PROGRAM, "transfer", self.cluster.list, "--yes")
            self.work()
        wait_for_plans(self.active, plans)

    def back_up(self, store, *options):
        execute(PROGRAM, "backup", self.cluster.list, store, *options)

    @contextmanager
    def following(self, store):
        backup = Process([PROGRAM, "backup", self.cluster.list, store, "--follow"], store.with_suffix(".log"))
        try:
            self.wait_for_backup(store)
            yield backup.process
        finally:
            backup.process.kill()
            backup.process.wait()

    def wait_for_backup(self, store):
        """The second mark belongs to a later cycle, so the cycle of the first one is complete."""

        def has_mark():
            (copy := store.with_suffix(".db")).unlink(missing_ok=True)
            execute(PROGRAM, "restore", store, "--database", "app.db", "--output", copy, check=False)
            return copy.exists() and mark.encode() in copy.read_bytes()

        for _ in range(2):
            mark = f"mark{self.chance.getrandbits(48)}"
            script(self.active, f"db.execute('CREATE TABLE {mark}(a)')")
            poll(has_mark, 60, store.with_suffix(".log").read_text)

    def check(self, store, rows):
        host = active(start(self.hosts(1)[1], "--restore-from", store).ready())
        self.check_folder(host, rows)
        # A restore into a running cluster has another plan, which lacks the catalog.
        execute(PROGRAM, "restore", host.dir, store, "--yes", cwd=host.cluster.work)
        wait_until(lambda: host.log().count("the instance runs") > 1, 90, "the program starts again")
        self.check_folder(active(host), rows)
        host.kill()

    def check_folder(self, host, rows):
        assert sorted(host.rows("app.db")) == rows
        assert [name for name in rows if not (host.folder / name).exists()] == [], "rows lack their files"
        assert all((host.folder / name).read_text() == name * 999 for name in rows)

    def complete(self, store):
        self.back_up(store)
        self.disturb()
        self.back_up(store)
        self.check(store, self.rows)

    def by_name(self, store):
        rows = self.rows
        self.back_up(store, "--database", "app.db")
        self.disturb()
        self.back_up(store, "--database", "dqlitepy-files")
        self.check(store, rows)

    def complete_then_files(self, store):
        """No fault comes in between, because each would make the host keep all files."""
        wait_for_plans(self.active, 2)
        self.work()
        rows = self.work()
        self.back_up(store)
        self.work()
        wait_for_plans(self.active, 3)
        self.back_up(store, "--database", "dqlitepy-files")
        self.check(store, rows)

    def continuous(self, store):
        with self.following(store):
            self.disturb()
            self.wait_for_backup(store)
        self.check(store, self.rows)

    def paused(self, store):
        """The cluster is lost when the resumed backup has stored the files, and nothing else yet."""
        rows, partial = self.rows, store.with_suffix(".partial")
        with self.following(store) as backup:
            backup.send_signal(signal.SIGSTOP)
            os.waitpid(backup.pid, os.WUNTRACED)
            shutil.copytree(store, partial)
            # After 30 s, a restore prefers the newest states to the last complete cycle.
            self.disturb(plans=8)
            backup.send_signal(signal.SIGCONT)
            self.wait_for_backup(store)
        shutil.copytree(store / "v2/dqlitepy-files", partial / "v2/dqlitepy-files", dirs_exist_ok=True)
        self.check(partial, rows)
        self.check(store, self.rows)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["complete", "by_name", "complete_then_files", "continuous", "paused"])
def test_each_restored_row_has_its_file(hosts, tmp_path, kind):
    """Each kind has its own cluster, because one backup would keep the deleted files for the others."""
    model = Model(hosts, random.Random(f"{SEED} {kind}"))
    for number in range(ROUNDS):
        model.work()
        getattr(model, kind)(tmp_path / f"store{number}")
