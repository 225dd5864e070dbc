"""The rows of test_operator_mistakes.py about setting hosts up, and about root's work beside the service."""

from .operators import APP, CONFIG, FOLDER, JOIN, SECRET, VARIABLES, advised, confirmed, init, mistake
from .real_hosts import eventually

# Like many programs, this one falls back to its home.
BY_VARIABLE = "sh -c 'exec python3 /srv/app.py ${APP_DATA:-$HOME}'"
ODD_VALUES = """# APP_COMMENT=1
APP_PLAIN = a "b" \\c $HOME # no comment  \r
APP_SINGLE='a\\n"b"
c'
APP_DOUBLE=" \\" \\$ \\n `x` \\\\" 'more'
APP_CONTINUED=a\\
b
APP_EMPTY=
"""


def write_variables(host, text):
    host.sh(f"umask 077; cat > {VARIABLES} <<'END'\n{text}\nEND")


def store_earlier_upload(host, name):
    """Leaves what the program wrote as root before the set-up."""
    sql = f"CREATE TABLE upload AS SELECT '{name}' AS file"
    host.sh(f'mkdir -p {FOLDER}; cd {FOLDER}; printf {name} > {name}; sqlite3 app.db "{sql}"')


def refused_cleanly(site, host, command, *words):
    message = site.refused(host, command, *words)
    host.sh(f"test ! -e {CONFIG}")
    return message


def invite_all(site, *options, **more):
    site.do(site.hosts[0], init(*options, **more))
    site.invite(*site.hosts)
    return site.hosts[1:]


def wait_for_port(host, port):
    eventually(lambda: host.sh(f"ss -Hltn sport = :{port}"), f"a process listens at {port}")


@mistake
def variables_only_on_the_first_host(site):
    first, *others = site.hosts
    write_variables(first, f"{ODD_VALUES}APP_DATA={FOLDER}\nAPI_TOKEN=hidden-value\nDQLITEPY_ADDRESS=10.0.0.1:9001")
    shown = [site.do(first, init(program=BY_VARIABLE))]
    site.invite(*site.hosts)
    shown += [site.do(host, JOIN) for host in others]
    assert all("API_TOKEN" in it and "hidden-value" not in it for it in shown)
    active = site.settle()
    attached = active.sh("dqlitepy run --attach -- env -0 | grep -z ^AP | sort -z")
    for host in site.hosts:
        of_systemd = host.sh(f"grep -z ^AP /proc/{host.unit('MainPID')}/environ | sort -z")
        assert of_systemd == "API_TOKEN=hidden-value\0" + attached
        assert host.sh(f"stat -c %a:%U {VARIABLES}") == "600:root\n"


@mistake
def variables_are_exported(site):
    first = site.hosts[0]
    write_variables(first, f"export APP_DATA={FOLDER}")
    site.follow(first, refused_cleanly(site, first, init(program=BY_VARIABLE), "APP_DATA"))
    site.set_up(program=BY_VARIABLE)


@mistake
def joining_hosts_have_wrong_variables(site):
    write_variables(site.hosts[0], f"APP_DATA={FOLDER}")
    second, third = invite_all(site, program=BY_VARIABLE)
    write_variables(second, "APP_DATA=/var/lib/dqlitepy")
    site.follow(second, refused_cleanly(site, second, JOIN, "APP_DATA"))
    write_variables(third, f"APP_DATA={FOLDER}\nDQLITEPY_ADDRESS=10.0.0.1:9001")
    site.follow(third, refused_cleanly(site, third, JOIN, "DQLITEPY_ADDRESS"))
    site.join(second, third)


@mistake
def everybody_can_read_the_keys(site):
    first = site.hosts[0]
    first.sh(f"echo API_TOKEN=x > {VARIABLES}; chmod 644 {VARIABLES}")
    site.follow(first, refused_cleanly(site, first, init(), "API_TOKEN"))
    for host in invite_all(site):
        site.follow(host, refused_cleanly(site, host, f"chmod 644 dqlitepy.invitation; {JOIN}", "other users"))
        site.do(host, JOIN)


@mistake
def init_on_every_host(site):
    first, *others = site.hosts
    site.do(first, init())
    for host in others:
        invite, join = advised(refused_cleanly(site, host, init(), first.ip, "another secret"))
        site.do(first, invite)
        site.invite(first, host)
        site.do(host, join.replace("FILE", "dqlitepy.invitation"))


@mistake
def init_while_the_other_hosts_are_stopped(site):
    for host in site.hosts:
        site.do(host, f"{init()}; systemctl stop dqlitepy")
    first, second, third = site.hosts
    for host in (first, second):
        host.sh("systemctl start dqlitepy")
    # The first node that both others refuse ends with an error, and systemd restarts it. That can be any of the three.
    third.sh("systemctl start dqlitepy || journalctl -u dqlitepy | grep 'no connection is possible with these settings'")
    site.invite(*site.hosts)
    eventually(lambda: any(host.sh("ss -Hltn sport = :9001") for host in (first, third)), "another host's node")
    message = site.refused(second, init(), "another secret")
    site.follow(third, site.refused(third, JOIN, "another content"))
    site.follow(second, message, FILE="dqlitepy.invitation")
    site.do(third, JOIN)


@mistake
def a_host_has_founded_a_cluster_of_its_own(site):
    second = site.hosts[1]
    site.do(second, init(members="10.0.0.2:9002"))
    second.wait_for_unit("StatusText", "active:")
    second.sh("curl -sf -X POST 127.0.0.1:8080/own")
    others = invite_all(site)
    for words in ("another content", "other certificates"):
        site.follow(second, site.refused(second, JOIN, words))
    site.join(*others)
    assert second.sh(f"cat {FOLDER}.former/own") == "own"


@mistake
def init_is_corrected_when_there_is_data(site):
    site.set_up()
    first, corrected = site.hosts[0], init("--failure-domain 1")
    site.do(first, init())
    site.follow(first, site.refused(first, corrected, "another content"))
    assert first.unit("LoadState") == "not-found" and first.run("pgrep -u dqlitepy").returncode
    site.upload()
    site.do(first, corrected)


@mistake
def the_http_port_is_taken(site):
    second, third = invite_all(site)
    for host, ip in [(second, "127.0.0.1"), (third, third.ip)]:
        host.sh(f"systemd-socket-activate -l {ip}:9090 true &> /dev/null &")
        wait_for_port(host, 9090)
        [show] = advised(refused_cleanly(site, host, JOIN, f"{ip}:9090", "--http"))
        host.sh(f"pid=$({show} | grep -oP 'pid=\\K\\d+'); kill $pid; tail --pid $pid -s 0.1 -f /dev/null")
    site.join(second, third)


@mistake
def options_that_cannot_work(site):
    for command, words in {
        init("--address 0.0.0.0:9001"): "with --bind\n",
        init().replace("9090", "8080"): "the program's port",
        init().replace("9090", "80"): "above 1023",
        init().replace("10.0.0.3", "10.0.0.2"): "twice",
        init("--dir /run/node"): "lasting folder",
        init(f"--backup {FOLDER}/backups"): "outside the folder",
    }.items():
        refused_cleanly(site, site.hosts[0], command, words)
    active = site.set_up()
    second_service = init("--config /etc/dqlitepy/wiki.toml").replace("9001", "9002").replace("9090", "9091")
    site.refused(active, second_service, "its own --databases")


@mistake
def the_folder_holds_files_of_root(site):
    first, second, third = site.hosts
    site.uploads.add("earlier")
    first.sh(f"useradd --system dqlitepy; install -d -o dqlitepy {FOLDER}")
    store_earlier_upload(first, "earlier")
    site.follow(first, refused_cleanly(site, first, init(), f"cannot use {FOLDER}/"))
    invite_all(site)
    site.follow(second, refused_cleanly(site, second, f"mkdir {FOLDER}; {JOIN}", "cannot use the folder"))
    site.join(second, third)


@mistake
def the_script_is_missing_or_private(site):
    second, third = invite_all(site)
    refused_cleanly(site, second, f"mv /srv/app.py .; {JOIN}", "/srv/app.py is missing")
    refused_cleanly(site, third, f"chmod 700 /srv; {JOIN}", "cannot read the script")
    second.sh("mv app.py /srv")
    third.sh("chmod 755 /srv")
    site.join(second, third)


@mistake
def the_mount_is_forbidden(site):
    """The limit stands for AppArmor: everything is installed, and only a real mount fails."""
    second, third = invite_all(site)
    refused_cleanly(site, second, f"echo 'mount_max = 0' > /etc/fuse.conf; {JOIN}", "cannot mount", "fuse.conf")
    assert "dqlitepy" not in second.sh("ls -a /var/lib; rm /etc/fuse.conf")
    site.join(second, third)


@mistake
def the_program_still_runs_as_before(site):
    first = site.hosts[0]
    first.sh(f"useradd --system app; install -d -o app {FOLDER}; systemd-run --uid=app {APP}")
    site.upload()
    site.follow(first, refused_cleanly(site, first, init(), "python3", "app.db"))
    eventually(lambda: first.run("pgrep -u app").returncode, "the program's end")
    site.set_up()


@mistake
def join_names_another_folder_than_the_program(site):
    second, third = invite_all(site)
    command = f"{JOIN} --databases /srv/data"
    site.follow(second, refused_cleanly(site, second, command, FOLDER))
    site.do(second, command)
    site.join(third)


@mistake
def root_works_in_the_folder(site):
    active = site.set_up()
    [upload] = site.uploads
    for directory in ("", "/var/lib/dqlitepy/node", "/var/lib/dqlitepy", FOLDER, f"--config {CONFIG}"):
        assert active.sh(f"dqlitepy run --attach {directory} -- sqlite3 {FOLDER}/app.db 'SELECT * FROM upload'").strip() == upload
    attach = "dqlitepy run --attach /var/lib/dqlitepy/node --"
    active.sh(f"umask 077; {attach} tar -C {FOLDER} -c . > copy.tar; {attach} tar -C {FOLDER} -x ./{upload} < copy.tar")
    assert active.sh("tar -xf copy.tar ./app.db; sqlite3 app.db 'SELECT * FROM upload'").strip() == upload
    assert "0" not in active.sh(f"{attach} grep -E '^(Uid|Gid|Groups):' /proc/self/status").split()
    active.sh(f"{attach} runuser -u dqlitepy -- ls {FOLDER}")
    active.sh(f"{attach} nice sh -c 'runuser -u dqlitepy -- ls {FOLDER} > /root/listing'")

    restore = "dqlitepy restore /root/store --yes --database app.db --as"
    active.sh(f"dqlitepy backup /root/store; {restore} restored.db")
    site.refused(active, f"{restore} {upload}", "is in use")
    assert "restored.db" in active.sh("dqlitepy folder list")


@mistake
def root_chooses_between_different_databases(site):
    first, *others = site.hosts
    for host in site.hosts:
        store_earlier_upload(host, host.name)
        host.sh(f"useradd --system dqlitepy; chown -R dqlitepy: {FOLDER}")
    site.uploads.add(first.name)
    write_variables(first, f"APP_DATA={FOLDER}")
    for host in invite_all(site, program=BY_VARIABLE):
        host.run(confirmed(JOIN))
    for host in site.hosts:
        host.wait_for_unit("ActiveState", "failed")
    [command] = advised(first.unit("StatusText"))
    pid = first.sh(f"{command.replace('ADDRESS', '10.0.0.1:9001')} &> log & echo $!").strip()
    for host in others:
        host.sh("systemctl start dqlitepy")
    site.upload()
    eventually(lambda: first.run("dqlitepy activate 10.0.0.1:9001").returncode == 0, lambda: first.sh("cat log"))
    assert site.upload() is first
    first.sh(f"kill {pid}; tail --pid {pid} -s 0.1 -f /dev/null")
    assert first.sh(f"find {FOLDER} /var/lib/dqlitepy ! -user dqlitepy") == ""
    first.sh("systemctl start dqlitepy")


@mistake
def the_secret_belongs_to_root(site):
    host = site.set_up()
    site.refused(host, f"chown root {SECRET}; systemctl restart dqlitepy")
    assert "dqlitepy secret" not in host.sh("journalctl -u dqlitepy")
    site.follow(host, host.unit("StatusText"))
    host.sh("systemctl start dqlitepy")


@mistake
def each_name_is_loopback_on_its_own_host(site):
    first = site.hosts[0]
    for host in site.hosts:
        lines = "\n".join(f"{'127.0.1.1' if it is host else it.ip} {it.name}" for it in site.hosts)
        host.sh(f"echo '{lines}' >> /etc/hosts")
    members = ",".join(f"{host.name}:9001" for host in site.hosts)
    active = site.set_up(*advised(refused_cleanly(site, first, init(members=members), "loopback")), members=members)
    other, get = next(it for it in site.hosts if it is not active), "curl -so /dev/null -w '%{http_code}'"
    active.wait_for_unit("StatusText", "active:")
    assert [other.sh(f"{get} {active.name}:9090/{page}") for page in ("active", "metrics", "")] == ["200", "404", "404"]
    assert active.sh(f"{get} 127.0.0.1:9090/metrics") == "200"


@mistake
def the_unit_is_reloaded(site):
    active = site.set_up()
    before = active.sh("pgrep -x python3")
    site.refused(active, "systemctl reload dqlitepy", "reload is not applicable")
    assert site.upload() is active and active.sh("pgrep -x python3") == before
    active.sh("systemctl reload-or-restart dqlitepy")
