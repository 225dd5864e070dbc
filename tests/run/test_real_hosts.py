"""The manual's commands on hosts with a real systemd, our Debian packages and rootless Podman."""

import os
import re
import shlex
import shutil
import textwrap

import pytest
import yaml
from support import LIBRARY, PROGRAM, ROOT

from .hosts import execute, need
from .real_hosts import BASE, Lab, eventually
from .recipes import Recipe

pytestmark = [pytest.mark.long, pytest.mark.downloads]
CONTAINER = ROOT / "packaging/container"

# No registry is reachable, so a few of the host's files stand for Debian's image.
ARCHIVE = """
programs="/bin/sh /usr/bin/cp /usr/bin/install /usr/bin/python3"
libraries=$(ldd $programs /usr/bin/dqlitepy /usr/lib/python3*/lib-dynload/_sqlite3* | grep -o '/[^ ]* (' | tr -d '(' | sort -u)
tar -chf /shared/image.tar --exclude='config-*' $programs $libraries /usr/lib/python3.* /srv/app.py
mkdir -p /shared/built/src/target/release
cp -rL /usr/bin/dqlitepy /usr/lib/dqlitepy-run /usr/lib/*/libdqlitepy.so /shared/built/src/target/release
"""
# The hosts' cgroups have no controllers.
USER = """
useradd -m app; loginctl enable-linger app; systemctl start user@$(id -u app)
printf '[containers]\\npids_limit = 0\\n' > /etc/containers/containers.conf
runuser -u app -- mkdir -p ~app/.config/containers
printf '[storage]\\ndriver = "overlay"\\n' > ~app/.config/containers/storage.conf
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory, namespaces):
    need(BASE.with_name("complete"), "systemd-nspawn", "dh", "fuse")
    folder = tmp_path_factory.mktemp("packages")
    built = {
        "DQLITEPY_PREBUILT": LIBRARY,
        "DQLITEPY_PREBUILT_SHELL": PROGRAM,
        "DQLITEPY_PREBUILT_STATIC": ROOT / "build/libdqlitepy.a",
    }
    execute(ROOT / "packaging/deb/build", DEB_BUILD_DIR=folder, DPKG_DEB_COMPRESSOR_TYPE="none", **built)
    return folder / "dist"


@pytest.fixture
def lab(tmp_path, packages):
    made = Lab(tmp_path, packages)
    yield made
    made.close()


def confirmed(commands):
    return re.sub(r"dqlitepy (init|join|remove|move|recover)\b", r"\g<0> --yes", commands)


def manual(title):
    section = (ROOT / "docs/operating/hosts.md").read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", confirmed(section), re.S)


def settle(lab):
    """Waits until the running hosts are the voters, and returns the active one."""
    hosts = lab.running()

    def status():
        return hosts[0].sh("dqlitepy status --check && echo passed", check=False)

    eventually(lambda: (shown := status()).count(" voter ") == len(hosts) and "passed" in shown, status)
    for host in hosts:
        eventually(lambda it=host: re.match("active:|waiting:", it.unit("StatusText")), host.name)
    return lab.upload()


def test_three_hosts_from_their_setup_to_a_recovery(lab):
    first, second, third = hosts = lab.add(1, 2, 3)
    assert "--one-instance" in first.sh("fish -c 'complete -C \"dqlitepy init --one\"'")
    assert first.sh("zsh -c 'autoload compinit; compinit -D; autoload +X _dqlitepy && echo $_comps[dqlitepy]'") == "_dqlitepy\n"
    bash = (
        ". /usr/share/bash-completion/completions/dqlitepy; COMP_WORDS=(dqlitepy jo) COMP_CWORD=1; _dqlitepy dqlitepy jo dqlitepy"
    )
    assert first.sh(f"{bash}; echo $COMPREPLY") == "join\n"

    _, init, send, join = manual("Set up")
    for _ in range(2):
        for host in hosts:
            host.sh(init + send if host is first else join)
        active = settle(lab)
    for host in hosts:
        host.wait_for_unit("StatusText", "active:" if host is active else "waiting:")
        assert host.sh("journalctl -qu dqlitepy -p warning") == ""
        assert "SECRET" not in host.sh("journalctl; ps axeww")
        assert re.search(r"user_id=[1-9]", host.sh("grep ' /var/lib/app fuse' /proc/mounts"))

    def processes():
        return [host.sh("pgrep -u dqlitepy") for host in hosts]

    before, secret, fed = processes(), first.sh("cat /etc/dqlitepy/*.secret"), first.unit("WatchdogTimestampMonotonic")
    first.sh(*manual("Rotate the secret"))
    eventually(lambda: len(re.findall(r"uses the secret \w+$", third.sh("dqlitepy status"), re.M)) == 3, "one secret")
    assert secret.strip() not in third.sh("cat /etc/dqlitepy/*.secret")
    assert lab.upload() is active and processes() == before
    eventually(lambda: first.unit("WatchdogTimestampMonotonic") != fed, "a watchdog message")

    # As Kubernetes' fsGroup does.
    active.sh(f"chmod -R g+rw /var/lib/dqlitepy; kill -9 {active.unit('MainPID')}")
    active.wait_for_unit("NRestarts", "1")
    lab.reboot(settle(lab))
    settle(lab)
    lab.reboot(*hosts)
    settle(lab)

    commands, remove = manual("Add or replace a host")
    invite, join_fourth = commands.splitlines()
    copy = "scp /etc/dqlitepy/dqlitepy.invitation "
    third.crash()
    [fourth] = lab.add(4)
    first.sh(f"{copy} {fourth.ip}:")
    assert "does not accept the invitation's secret" in fourth.sh(join_fourth, check=False)
    second.sh(f"{invite}; {copy} {fourth.ip}:")
    fourth.sh(join_fourth)
    second.sh(remove)
    settle(lab)

    # The founder's replacement must not found a cluster.
    first.crash()
    [first] = lab.add(1)
    fourth.sh(f"{invite}; {copy} {first.ip}:")
    first.sh(join)
    settle(lab)

    second.crash()
    second.set_address(5)
    second.boot()
    second.wait_for_boot()
    second.wait_for_unit("StatusText", "dqlitepy move")
    assert second.unit("NRestarts") == "0"
    second.sh(*manual("Change an address"))

    # Only the active host is sure to have the last upload.
    survivor = settle(lab)
    lost = [host for host in lab.running() if host is not survivor]
    for host in lost:
        host.crash()
    survivor.wait_for_unit("StatusText", "without a majority")
    recover, rejoin = manual("Recover from two lost hosts")
    assert "dqlitepy serve" not in survivor.sh(recover)
    lab.upload()
    assert "only 1 of 3 intended voters" in survivor.sh("! dqlitepy status --check")
    for host in lost:
        host.boot()
        host.wait_for_boot()
        host.wait_for_unit("ActiveState", "failed")
        assert host.unit("ExecMainStatus") == "78"
        # The manual requires a present member in the list, and the survivor may be the host that has moved.
        host.sh(f"sed -i s/10.0.0.2:/{second.ip}:/ /etc/dqlitepy/dqlitepy.toml")
        host.sh(rejoin)
    settle(lab).crash()
    lab.upload()


def podman(host, *words):
    return host.sh("systemd-run -q --user -M app@ --wait --pipe -p KillMode=process podman " + shlex.join(words))


@pytest.fixture
def container_hosts(lab):
    hosts = lab.add(1, 2, 3)
    hosts[0].sh(ARCHIVE)
    for host in hosts:
        host.sh(USER)
        podman(host, "import", "-c", 'CMD ["/usr/bin/python3", "/srv/app.py"]', "/shared/image.tar", "localhost/app")
    return hosts


def test_the_podman_recipe_leaves_no_container_behind(lab, container_hosts):
    first, *others = container_hosts
    *_, send, join = manual("Set up")
    first.sh(confirmed(Recipe("Podman", "containers.md").command).replace("IMAGE", "localhost/app") + send)
    for host in others:
        host.sh(join)
    for fault in ("systemctl stop dqlitepy", "systemctl kill -s KILL --kill-whom=main dqlitepy"):
        active = settle(lab)
        pid = active.sh("pgrep -x python3").strip()
        active.sh(fault)
        eventually(lambda it=active, old=pid: old not in it.sh("pgrep -x python3", check=False).split(), "the container's end")
        lab.upload()
        active.sh("systemctl start dqlitepy")
        settle(lab)
        active.sh(f"dqlitepy activate {active.ip}:9001")
        assert lab.upload() is active
    lab.reboot(*container_hosts)
    settle(lab)


def test_the_kubernetes_recipe_keeps_its_data_when_all_pods_are_replaced(lab, container_hosts):
    *_, manifest = yaml.safe_load_all((CONTAINER / "statefulset.yaml").read_text())
    original, recipe = manifest["spec"]["template"]["spec"], yaml.safe_load(Recipe("Kubernetes", "containers.md").command)
    pod = original | recipe | {"containers": [original["containers"][0] | recipe["containers"][0]]}
    assert not pod["securityContext"].get("runAsNonRoot")

    stages = (CONTAINER / "Containerfile").read_text().split("\nFROM ")[1:]
    assert all(stage.startswith("docker.io/") for stage in stages)
    (lab.shared / "built/Containerfile").write_text(f"FROM {stages[-1]}")
    execute("cp", ROOT / "LICENSE", ROOT / "NOTICE", lab.shared / "built")
    for host in container_hosts:
        podman(host, "tag", "localhost/app", stages[-1].split()[0])
        podman(
            host,
            *"build --layers=false --pull=never --network=none --build-context build=/shared/built -t tools".split(),
            "/shared/built",
        )

    execute(PROGRAM, "secret", lab.shared / "cluster.secret")

    def start(host, container, *options):
        fields, variables = {"metadata.name": f"dqlitepy-{container_hosts.index(host)}", "metadata.namespace": "test"}, {}
        for it in container.get("env", []):
            if "secretKeyRef" in it.get("valueFrom", {}):
                variables[it["name"]] = (lab.shared / "cluster.secret").read_text()
                continue
            value = it.get("value") or fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[it["name"]] = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], value)
        words = [f"--env={name}={value}" for name, value in variables.items()]
        words += [
            f"--add-host=dqlitepy-{n}.dqlitepy-members.test.svc.cluster.local:{it.ip}" for n, it in enumerate(container_hosts)
        ]
        words += ["--privileged"] * container.get("securityContext", {}).get("privileged", False)
        for mount in container["volumeMounts"]:
            source = f"/home/app/{mount['name']}/{mount.get('subPath', '')}"
            host.sh(f"runuser -u app -- mkdir -p {source}")
            words.append(f"--volume={source}:{mount['mountPath']}")
        real = {"IMAGE": "localhost/app", "DQLITEPY_IMAGE": "localhost/tools", "ENTRYPOINT": "python3", "COMMAND": "/srv/app.py"}
        words += [real.get(word, word) for word in (container["image"], *container["command"])]
        podman(host, "run", "--network=host", "--entrypoint=", f"--user={pod['securityContext']['runAsUser']}", *options, *words)

    for _ in range(2):
        for host in container_hosts:
            start(host, *pod["initContainers"], "--rm")
            start(host, *pod["containers"], "--detach", "--name=pod")
        lab.upload()
        for host in container_hosts:
            eventually(
                lambda it=host: it.sh(f"curl -sf {it.ip}:9090/readyz", check=False), lambda it=host: podman(it, "logs", "pod")
            )
        for host in container_hosts:
            podman(host, "rm", "--force", "--time=0", "--volumes", "pod")


def indented(page, title):
    """Returns the indented blocks of a section."""
    section = (ROOT / page).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    return [textwrap.dedent(it) for it in re.findall(r"(?<=\n\n)(?:    .*\n)+", confirmed(section))]


NOTES = """
import http.server, sys, libdqlitepy

db = libdqlitepy.open(sys.argv[1])

class Notes(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with db.transaction() as tx:
            tx.execute("CREATE TABLE IF NOT EXISTS note (text)")
            tx.execute("INSERT INTO note VALUES (?)", [self.path[1:]])
        self.send_response(200)
        self.end_headers()
        self.wfile.write(" ".join(text for (text,) in db.execute("SELECT text FROM note")).encode())

http.server.HTTPServer(("127.0.0.1", 8080), Notes).serve_forever()
"""


def test_an_application_attaches_to_the_service_of_first_steps(lab):
    first, second, third = hosts = lab.add(1, 2, 3)
    init, join, url = indented("docs/using/getting-started.md", "7. Production")
    attach, _, send, _ = manual("Set up")
    assert init == attach + send
    shutil.copytree(ROOT / "bindings/python/libdqlitepy", lab.shared / "python/libdqlitepy")
    (lab.shared / "python/notes.py").write_text(NOTES)
    lab.shared.chmod(0o755)

    def start(host, url):
        host.sh(f"systemd-run -u notes --uid=app python3 /shared/python/notes.py '{url.strip()}'")
        eventually(lambda: ":8080" in host.sh("ss -ltn"), lambda: host.sh("journalctl -u notes"))

    def write(*writers):
        for host in writers:
            lab.uploads.add(name := os.urandom(8).hex())
            shown = host.sh(f"curl -sfm 60 -X POST 127.0.0.1:8080/{name} || journalctl -u notes -n 30")
            assert set(shown.split()) == lab.uploads, shown

    def check(host):
        status = lambda: host.sh("dqlitepy status --check && echo passed", check=False)  # noqa: E731
        eventually(lambda: (shown := status()).count(" voter ") == 3 and "passed" in shown, status)

    for host in hosts:
        host.sh("useradd -u 1000 app")
        start(host, url)
        assert host.sh("ls /var/lib | grep dqlitepy", check=False) == ""
    for host in hosts:
        host.sh(init if host is first else join)
    write(*hosts)
    check(first)
    for host in hosts:
        host.sh("cd /var/lib/dqlitepy/node; test -f pages -a -d open-0 -a -f owned-by-service")
        assert "@dqlitepy-workers/" in host.sh("ss -x")
    assert "app.db" in first.sh("dqlitepy backup --list")

    # A broken deploy on two hosts, and then a restart of each node.
    for host in (first, second):
        host.sh("systemctl stop notes")
    write(third)
    for host in (first, second):
        start(host, url)
    for host in hosts:
        host.sh("systemctl stop dqlitepy")
        write(*hosts)
        host.sh("systemctl start dqlitepy")
        check(host)

    first.sh(*manual("Rotate the secret"))
    for host in hosts:
        check(host)
        host.sh("systemctl restart dqlitepy")
        write(*hosts)

    certify, call = indented("docs/using/service.md", "Other users")
    first.sh("useradd other\n" + certify.replace("app:", "other:"))

    def as_other(call):
        code = f"import libdqlitepy\ndb = {call.strip()}\nprint(*db.execute('SELECT count(*) FROM note').fetchone())"
        return first.sh(f"cd /shared/python; runuser -u other -- python3 -c {shlex.quote(code)}", check=False)

    assert as_other(call) == f"{len(lab.uploads)}\n"
    assert "run this process as the service's user" in as_other(f"libdqlitepy.open({url.strip()!r})")

    # Back to embedding.
    check(first)
    third.sh("systemctl stop notes; dqlitepy uninit --yes")
    start(third, f"{url.strip()}&address=10.0.0.3:9001&cluster=10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001")
    write(*hosts)
    check(first)
    assert "python3" in third.sh("ss -ltnp 'sport = 9001'")
