"""Acts as an operator on three hosts with a real systemd, for the table of test_operator_mistakes.py."""

import re

from support import wait_until

from .real_hosts import Lab, eventually

CONFIG, VARIABLES, SECRET, INVITATION = (f"/etc/dqlitepy/dqlitepy.{it}" for it in ("toml", "env", "secret", "invitation"))
FOLDER = "/var/lib/app"
MEMBERS = "10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001"
APP = f"python3 /srv/app.py {FOLDER}"
JOIN = "dqlitepy join dqlitepy.invitation"

TABLE = {}


def mistake(row):
    """Adds a row: a function that takes a `Site`, makes the mistake, and follows the product's advice."""
    assert TABLE.setdefault(row.__name__, row) is row
    return row


def init(options="", program=APP, members=MEMBERS):
    """Returns the manual's command."""
    usual = f"--one-instance --files '*' --databases {FOLDER} --http 9090 --check http://127.0.0.1:8080/"
    return f"dqlitepy init --cluster {members} {usual} {options} -- {program}"


def confirmed(commands):
    return re.sub(r"dqlitepy (init|join|uninit|remove|move|recover)\b(?! --yes)", r"\g<0> --yes", commands)


def advised(message):
    """Returns the commands that stand in backticks after "What to do:"."""
    commands = [it for advice in re.findall("What to do:.*", message) for it in re.findall("`([^`]+)`", advice)]
    assert commands, f"no command is advised: {message}"
    return commands


class Site(Lab):
    install = "ln -s /shared/dqlitepy /usr/local/bin"

    def do(self, host, command):
        return host.sh(confirmed(command))

    def invite(self, source, *hosts):
        for host in hosts:
            source.sh(f"scp {INVITATION} {host.ip}:")

    def set_up(self, *options, **more):
        """Follows the manual with the arguments of `init`, and returns the active host."""
        first, *others = self.hosts
        self.do(first, init(*options, **more))
        return self.join(*others)

    def join(self, *hosts):
        """Joins the remaining hosts with the first host's invitation, and returns the active host."""
        self.invite(self.hosts[0], *hosts)
        for host in hosts:
            self.do(host, JOIN)
        return self.settle()

    def refused(self, host, command, *words):
        """Returns the message of a command that must fail and say all `words`."""
        done = host.run(confirmed(command))
        assert done.returncode and all(word in done.stdout for word in words), f"{command}: {done.returncode}: {done.stdout}"
        return done.stdout

    def reported(self, host, *words):
        """Waits a minute for `status --check` to fail, and returns its first line with all `words`."""

        def line():
            done = host.run("sleep 1; dqlitepy status --check")
            return done.returncode and next((it for it in done.stdout.splitlines() if all(word in it for word in words)), None)

        return wait_until(line, 10, lambda: host.run("dqlitepy status --check"))

    def follow(self, host, message, **placeholders):
        """Runs all advised commands, with values for words such as FILE."""
        for command in advised(message):
            self.do(host, re.sub(r"\b[A-Z]+\b", lambda word: placeholders.get(word[0], word[0]), command))

    def settle(self):
        """Waits until the running hosts are healthy voters, checks all uploads, adds one, and returns the active host."""
        hosts = self.running()
        for host in hosts:
            eventually(lambda it=host: re.match("active:|waiting:", it.unit("StatusText")), f"the unit of {host.name} serves")

        def status():
            return hosts[0].run("dqlitepy status --check")

        eventually(lambda: (done := status()).returncode == 0 and done.stdout.count(" voter ") == len(hosts), status)
        return self.upload()

    def check_every_host(self):
        """Checks that the service is healthy, and has all its data on whichever host is active."""
        active = self.settle()
        for host in self.running():
            if host is not active:
                host.sh(f"sed -n 's/^address = //p' {CONFIG} | xargs dqlitepy activate")
                assert self.upload() is host
        self.settle()
