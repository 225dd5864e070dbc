"""Runs random steps and faults on a cluster, and compares the results with those of a plain folder."""

import itertools
import os
import random
import time
import traceback
from collections import Counter
from contextlib import closing

from support import PROGRAM
from support.seeds import chosen_seed

from .hosts import execute
from .model import DIRECTORIES, INSIDE, OUTSIDE, Model, failed

SEED = int(os.environ.get("RUN_SEED", chosen_seed(1)))
LEAST_STEPS = 100
PAUSE = float(os.environ.get("DQLITEPY_TEST_PAUSE", 0))
# The methods of `Steps` with their weights. `basics` always runs.
OPERATIONS = {"basics": 40, "connections": 25, "backups": 8, "restores": 8, "bad_names": 4, "names": 15, "directories": 8}
FAULTS = {"crashes": 3, "outages": 0.7, "partitions": 1, "read_only": 3}
FEATURES = OPERATIONS | FAULTS
CHOSEN = ["basics", *filter(None, os.environ.get("RUN_ONLY", ",".join(list(FEATURES)[1:])).split(","))]
USERS = [500, 600]
TOOLS = ["shutil", "cp", "bytes", "shell"]


class Steps:
    options = ("--except", "*.local")

    def __init__(self, cluster, model, seed):
        self.cluster, self.model = cluster, model
        self.chance, self.values, self.counts = random.Random(seed), itertools.count(1), Counter()
        self.recent = []

    def take(self, among):
        names = [name for name in CHOSEN if name in among]
        (name,) = self.chance.choices(names, [FEATURES[name] for name in names])
        self.counts[name] += 1
        # So that late names do not hide the differences of the other features.
        if "names" not in CHOSEN and name != "connections":
            self.model.wait_for_names()
        getattr(self, name)(self.chance.choice(self.model.healthy))
        if self.chance.random() < 0.1:
            self.model.audit(self.chance.choice(self.model.healthy))
        for host in self.model.healthy:
            assert host.alive, f"`run` has ended with exit code {host.worker.process.returncode}"

    def path(self, among, exists=0.0):
        """Prefers the paths of the last steps, which the other hosts may not have heard of. `exists` is a probability."""
        for probability, is_wanted in ((exists, self.model.has), (0.5, self.recent.__contains__)):
            if self.chance.random() < probability:
                among = list(filter(is_wanted, among)) or among
        self.recent = [*self.recent[-1:], self.chance.choice(among)]
        return self.recent[-1]

    def change(self, host):
        files = self.model.files_of(host)
        (name,) = self.chance.choices(["insert", "rename", "remove"], [6, 4, 1])
        if name == "insert":
            return name, self.path(files), next(self.values)
        source = self.path(files, 0.8)
        return (name, source, self.path(files)) if name == "rename" else (name, source)

    def restore(self):
        source = self.path(OUTSIDE + INSIDE if "backups" in CHOSEN and self.chance.random() < 0.3 else OUTSIDE, 1)
        return "copy", source, self.path([path for path in INSIDE if path != source], 0.7), self.chance.choice(TOOLS)

    def connection(self, hosts):
        known = {key: it for key, it in self.model.connections.items() if key[0] in hosts}
        recent = [key for key, it in known.items() if it.path in self.recent or it.may_fail]
        return self.chance.choice(recent or list(known) or [None])

    def basics(self, host):
        reads = self.chance.random() < 0.2
        self.model.step(host, *(("rows", self.path(self.model.files_of(host))) if reads else self.change(host)))

    def connections(self, host):
        key, dice = self.connection(self.model.healthy), self.chance.random()
        if key is None or dice < 0.35:
            self.model.keep(host, self.chance.randrange(3), self.path(INSIDE, 0.9))
        elif dice < 0.85:
            self.model.commit(*key, next(self.values))
        else:
            self.model.read(*key)

    def backups(self, host):
        target = self.chance.choice(OUTSIDE)
        self.model.step(host, "copy", self.path(INSIDE, 0.9), target, self.chance.choice(TOOLS))
        self.model.step(host, "rows", target)

    def restores(self, host):
        _, source, target, _ = step = self.restore()
        if self.model.has(target) and self.chance.random() < 0.2:
            # A copy that breaks off would destroy a plain file. It must not change a database that SQLite has opened.
            self.model.step(host, "rows", target)
            answer = self.model.ask(host, "copy", source, target, self.chance.choice(["half", "half by shell"]))
            assert failed(answer), "a refused copy has reported success"
            self.model.audit(host)
        elif self.model.has(source) and self.model.has(target) and self.chance.random() < 0.3:
            # The path gets a new database while the copy is open, so closing it must change nothing.
            other = self.chance.choice(self.model.healthy)
            self.model.step(host, "rows", target)
            assert [self.model.ask(host, "hold", target, "wb"), self.model.ask(host, "write_held", source)] == [None, True]
            self.model.step(other, "remove", target)
            self.model.step(other, "insert", target, next(self.values))
            assert failed(self.model.ask(host, "close_held")), "a lost copy has reported success"
            self.model.audit(host)
        else:
            self.model.step(host, *step)

    def anyone(self):
        return self.chance.choice(self.model.healthy)

    def path_that_is(self, host, state):
        """Returns a path that is "missing", "used" by SQLite, or "imported" from a file that is still on this host."""
        path = self.path(INSIDE[:3])
        if state == "used":
            self.model.step(host, "insert", path, next(self.values))
        elif self.model.has(path):
            self.model.step(self.anyone(), "remove", path)
        if state == "imported":
            self.copy_in(host, path)
        return path

    def new_file(self, host):
        self.model.step(host, "insert", OUTSIDE[0], next(self.values))
        return OUTSIDE[0]

    def copy_in(self, host, path):
        self.model.step(host, "copy", self.new_file(host), path, self.chance.choice(TOOLS))

    def journals(self, host):
        """Restores a file with its WAL or hot journal."""
        state, suffix = self.chance.choice(["missing", "imported", "used"]), self.chance.choice(["-wal", "-journal"])
        path = self.path_that_is(host, state)
        self.model.step(host, "make_pair", suffix, next(self.values))
        self.model.step(host, "copy", "../pair", path, "shutil")
        ends = f"../pair{suffix}", path + suffix
        step = self.chance.choice([("rename", *ends), ("copy", *ends, self.chance.choice(TOOLS))])
        assert self.model.step_or_refusal(host, *step) or state == "used"
        # The twin's connections could not cope with a WAL, so the file does not stay.
        if self.chance.random() < 0.7:
            self.model.step(self.anyone(), "rows", path)
        self.model.twin.do("rows", path)
        self.model.step(self.chance.choice([it for it in self.model.healthy if it is not host]), "remove", path)
        self.copy_in(host, path)
        self.model.step(self.anyone(), "rows", path)

    def side_names(self, host):
        """A database has the name of another one's -shm file. The twin's SQLite would delete a -wal or a -journal."""
        path = self.path_that_is(host, self.chance.choice(["missing", "imported", "used"]))
        side = f"{path}-shm"
        if self.chance.random() < 0.5:
            self.copy_in(host, side)
        else:
            self.model.step(host, "rename", self.new_file(host), side)
        if self.chance.random() < 0.5:
            self.model.step(self.anyone(), "insert", side, next(self.values))
        self.model.step(self.anyone(), "insert", path, next(self.values))
        self.model.wait_for_names()
        self.model.step(self.anyone(), "rows", side)
        self.model.step(self.anyone(), "remove", side)

    def locks(self, host):
        """A lock on the file lasts while SQLite uses the database, and while that is overwritten or renamed."""
        state = self.chance.choice(["missing", "imported", "used"])
        path = self.path_that_is(self.anyone(), state)
        function, mode = self.chance.choice([("flock", "rb")] + [("flock", "ab"), ("lockf", "r+b")] * (state == "used"))
        self.model.step(host, "hold", path, mode)
        self.model.step(host, "lock_held", function)
        # Closing any descriptor of the file would end a lock of `lockf`.
        for _ in range(2 * (function == "flock")):
            if self.chance.random() < 0.6:
                self.model.step(self.anyone(), "insert", path, next(self.values))
            else:
                self.copy_in(self.anyone(), path)
        if function == "flock" and self.chance.random() < 0.3:
            self.model.step(host, "rename", path, path := self.path(INSIDE[:3]))
        self.model.step(host, "is_locked", path, function)
        self.model.step(host, "close_held")
        self.model.step(host, "is_locked", path, function)

    def descriptors(self, host):
        """SQLite commits while the program has the file open."""
        model, source, dice = self.model, self.new_file(host), self.chance.random()
        path = self.path_that_is(host, "used" if dice < 0.1 else "missing")
        if dice < 0.1:
            model.step(host, "hold", path, "wb")
            model.step(host, "write_held", source)
            model.step_or_refusal(host, "insert", path, next(self.values))
            model.step(host, "close_held")
            model.note_effects(host, ("copy", source, path))
        else:
            model.step(host, "hold", path, "w+b")
            model.step(host, "insert", path, next(self.values))
            if dice < 0.6:
                model.step(host, "save_held", OUTSIDE[1])
                model.step(host, "close_held")
            else:
                model.ask(host, "write_held", source)
                assert failed(model.ask(host, "close_held")), "a lost copy has reported success"
        model.audit(host)

    def sessions(self, host):
        """A session changes an imported database, whose file another process keeps open."""
        path, value = self.path_that_is(host, "imported"), next(self.values)
        (name,) = (it["database"] for it in host.listed() if it["path"] == path and not it["deleted"])
        with open(host.folder / path, self.chance.choice(["rb", "r+b"])):
            self.note(f"a session inserts {value} into {path}")
            execute(*host.command(PROGRAM, host.address, name, f"INSERT INTO t(a) VALUES ({value})"))
            self.model.twin.do("insert", path, value)
            self.model.step(host, "copy", path, OUTSIDE[1], self.chance.choice(TOOLS))
        self.model.step(host, "rows", OUTSIDE[1])

    def permissions(self, host):
        """Two users get the same rights on all hosts, also after the database is renamed or overwritten."""
        model, choice = self.model, self.chance.choice
        directory = choice(DIRECTORIES)
        path = f"{directory}/a"
        model.make_directory(host, directory)
        model.step(host, "insert", path, next(self.values))
        steps = [("chown", it, choice(USERS), choice(USERS)) for it in (path, directory)]
        steps += [("chmod", path, choice([0o600, 0o640, 0o666])), ("chmod", directory, choice([0o700, 0o750, 0o777]))]
        for step in self.chance.sample(steps, 4):
            model.step(self.anyone(), *step)
        if self.chance.random() < 0.4:
            self.copy_in(self.anyone(), path)
        if self.chance.random() < 0.4:
            model.step(self.anyone(), "rename", path, path := choice(["a", f"{directory}/b"]))
        for other, user in itertools.product(model.healthy, USERS):
            model.step(other, "rights", user, directory, path)
        # A directory without databases may stay on some hosts only, with its own rights.
        model.step(host, "chown", directory, 0, 0)
        model.step(host, "chmod", directory, 0o755)

    def purges(self, host):
        self.note("the deleted databases are purged")
        host.manage("purge", "--yes")

    def bad_names(self, host):
        directories = list(filter(self.model.has_databases, DIRECTORIES))
        source = self.path(INSIDE[:3] + OUTSIDE + directories, 1)
        targets = ["x" * 300, "ü" * 128, "missing/a", "a/below"]
        if source in directories:
            targets += [f"{source}/inside", *filter(self.model.has, INSIDE[:3])]
        else:
            targets += ["d/" + "x" * 256, "../missing/a", "../out", "new/", *directories]
        self.model.step(host, "rename", source, self.chance.choice(targets))
        self.model.audit(host)

    def names(self, host):
        path, dice = self.path(INSIDE + DIRECTORIES), self.chance.random()
        if dice < 0.3 and path in INSIDE and self.model.has(path):
            targets = self.chance.sample([it for it in INSIDE[:3] if it != path], 2)
            self.model.race(path, dict(zip(self.chance.sample(self.model.healthy, 2), targets, strict=True)))
        else:
            self.model.step(host, *(("exists", path) if dice < 0.8 else ("names",)))

    def directories(self, host):
        one, other = self.chance.sample(DIRECTORIES, 2)
        if self.model.has_databases(one):
            steps = [("rename", one, other)] * 3 + [("rmtree", one)] + [("archive", one)] * ("backups" in CHOSEN)
            self.model.step(host, *self.chance.choice(steps))
        else:
            self.model.make_directory(host, one)
            self.model.step(host, "insert", f"{one}/a", next(self.values))
        self.recent = [one, f"{one}/a"]

    def note(self, text):
        self.model.history.append(text)

    def restart(self, host):
        host.start(*self.options).ready()
        self.cluster.settle()

    def continue_without(self, host, imported):
        self.model.healthy.remove(host)
        self.model.step(self.anyone(), *self.chance.choice([("insert", imported, next(self.values)), ("remove", imported)]))
        if "purges" in CHOSEN and self.chance.random() < 0.3:
            self.purges(self.anyone())
        for _ in range(self.chance.randrange(1, 12)):
            self.take(OPERATIONS)

    def continue_with(self, host):
        """From now on the model expects the host to list the others' changes."""
        self.model.healthy = list(self.cluster.nodes)
        self.note(f"host {host.number} returns")

    def crashes(self, host):
        """Kills `run` in the middle of a step."""
        steps = [self.change(host) for _ in range(3)]
        steps += [("rename", *pair) for pair in itertools.permutations(DIRECTORIES) if self.model.has_databases(pair[0])]
        if "restores" in CHOSEN and self.model.has((restore := self.restore())[2]):
            steps.append(restore)
        step = self.chance.choice(steps)
        delay = self.chance.random() * self.model.seconds.get(step[0], 0.02)
        self.model.prepare(host, step)
        self.before_crash(host, step)
        self.note(f"host {host.number} is killed {delay:.4f} s into the next step")
        self.model.step_with_fault(host, step, lambda: (time.sleep(delay), host.kill()), lambda: self.restart(host))

    def before_crash(self, host, step):
        """The program survives `run`, so it completes any step."""

    def outages(self, host):
        imported = self.path_that_is(host, "imported")
        self.note(f"host {host.number} is killed")
        host.kill()
        self.cluster.settle(roles=False)
        self.continue_without(host, imported)
        self.while_stopped(host, imported)
        self.restart(host)
        self.continue_with(host)

    def while_stopped(self, host, imported):
        self.model.step_or_refusal(host, "copy", imported, OUTSIDE[1], "bytes")
        self.model.step(host, "rows", OUTSIDE[1])
        if key := self.connection([host]):
            # It may have to ask `run` whether its file has moved.
            self.model.connections[key].may_fail = True
            self.model.commit(*key, next(self.values))

    def partitions(self, host):
        """The host begins a step while it is still cut off, and knows nothing of the others' steps."""
        imported = self.path_that_is(host, "imported")
        self.note(f"host {host.number} is cut off")
        net = self.cluster.net
        net.partition([number for number in range(1, net.size + 1) if number != host.number])
        self.cluster.settle(without=[host], roles=False)
        self.continue_without(host, imported)
        step = self.change(host)
        if self.chance.random() < 0.3:
            # This returns when the host has given up its search for a leader.
            self.model.ask(host, "exists", "missing")
            self.model.step_or_refusal(host, "copy", imported, OUTSIDE[1], "bytes", meanwhile=net.heal)
            self.model.step(host, "rows", OUTSIDE[1])
        elif key := self.connection([host]):
            self.model.commit(*key, next(self.values), meanwhile=net.heal)
        elif not any(str(word).split("/")[0] in DIRECTORIES for word in step):
            self.model.step_with_fault(host, step, net.heal, self.cluster.settle)
        net.heal()
        self.cluster.settle()
        self.continue_with(host)

    def real_folder(self, host):
        return host.folder

    def read_only(self, host):
        """Makes the system calls fail that would change one host's folder, while that host or another takes a step."""
        step, victim = self.change(host), self.chance.choice(self.cluster.nodes)
        self.model.prepare(host, step)
        self.note(f"the folder of host {victim.number} is immutable during the next step")

        def recover():
            execute("chattr", "-i", self.real_folder(victim), check=False)

        try:
            self.counts["without chattr"] += execute("chattr", "+i", self.real_folder(victim), check=False).returncode != 0
            self.model.step_with_fault(host, step, None, recover)
        finally:
            recover()
        self.model.wait_for_names()


def compare_until(end, cluster, seed, model_type=Model, step_type=Steps):
    """Returns the first difference."""
    for host in [host.start(*step_type.options) for host in cluster.nodes]:
        host.ready()
    cluster.settle()
    with closing(model_type(cluster)) as model:
        steps = step_type(cluster, model, seed)
        try:
            taken = 0
            while (taken := taken + 1) <= LEAST_STEPS or time.monotonic() < end:
                steps.take(FEATURES)
                time.sleep(PAUSE)
            model.wait_for_names()
            for host in cluster.nodes:
                model.audit(host)
            return None
        except Exception as error:
            print(*model.history[-60:], traceback.format_exc(), sep="\n")
            return f"RUN_SEED={seed}: {error!r}"
        finally:
            print(f"RUN_SEED={seed} in {cluster.work}: {dict(+steps.counts)}", flush=True)
