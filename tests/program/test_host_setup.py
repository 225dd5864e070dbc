"""The environment file, the trials and `uninit` without systemd. tests/run/mistakes_of_setup.py has them with it."""

import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest
from mock_store import MockStore
from stores import fails, ok
from support import LIBRARY, PROGRAM, free_address
from support.harness import Cluster
from support.network import host_and_port
from support.program import Server, run

pytestmark = pytest.mark.usefixtures("isolated")
INIT = ("init", "--no-systemd", "--yes", "--config=a.toml")
JOIN = ("join", "--no-systemd", "--yes", "--config=b.toml", "a.invitation")


def private(name, text):
    Path(name).write_text(text)
    os.chmod(name, 0o600)


def test_the_invitation_carries_the_variables_that_all_hosts_need():
    first, second = free_address(), f"--address={free_address()}"
    private("a.env", f"APP_KEY = 'hidden \"$x'\r\n# OLD=1\nDQLITEPY_ADDRESS={first}\nDQLITEPY_FAILURE_DOMAIN=1\n")
    shown = [ok(*INIT, "--address", first), ok("invite", "--config=a.toml")]
    private("b.env", "APP_KEY=own")
    shown += [fails(*JOIN, second), ok(*JOIN, second, "--keep-variables")]
    assert Path("b.env").read_text() == "APP_KEY=own"
    os.remove("b.env")
    shown += [ok(*JOIN, second), ok(*JOIN, second)]
    assert all("APP_KEY" in it and "hidden" not in it for it in shown)
    assert Path("b.env").read_text() == 'APP_KEY="hidden \\"\\$x"\n' and os.stat("b.env").st_mode & 0o777 == 0o600


def test_an_invitation_needs_no_variables():
    ok("secret", "secret")
    first, second, secret = free_address(), free_address(), Path("secret").read_text()
    settings = f'address = "{first}"\ncluster = ["{first}", "{second}"]\n'
    private("a.invitation", f'{settings}user = "dqlitepy"\nsecret = """\n{secret}"""\n')
    ok(*JOIN, "--address", second)
    ok("invite", "--config=b.toml")
    ok("join", "b.invitation", "--config=c.toml", "--no-systemd", "--yes", "--address", free_address())
    assert not os.path.exists("b.env") and not os.path.exists("c.env")


def test_a_misspelt_variable_of_the_service_gets_a_warning():
    private("a.toml", 'databases = "app"\nprogram = ["true"]')
    private("a.env", "DQLITEPY_BAKUP=hunter2\nDQLITEPY_VOTERS=3\nDQLITEPY_REPLAY=1\nDQLITEPY_BACKUP_AWS_REGION=x\nAPP_KEY=k\n")
    done = run("run", "--config=a.toml")
    [warning] = [line for line in done.stderr.splitlines() if "is unknown" in line]
    assert all(part in warning for part in ("DQLITEPY_BAKUP", "a.env", "nearest one is DQLITEPY_BACKUP."))
    assert done.returncode == 0 and "hunter2" not in done.stderr


def test_commands_get_the_variables_of_the_service(monkeypatch):
    private("a.toml", 'databases = "app"\nprogram = ["printenv", "APP_DATA", "APP_MODE", "APP_KEY"]')
    private("a.env", f"APP_DATA=file\nAPP_MODE=file\nAPP_KEY=k\nDQLITEPY_BACKUP={Path.cwd()}/store\n")
    monkeypatch.setenv("APP_MODE", "shell")
    assert ok("run", "--config=a.toml").split() == ["file", "shell", "k"]
    assert "dqlitepy-run" in ok("backup", "--list", "--config=a.toml")
    attached = ("env", "-u", "APP_DATA", "-u", "APP_KEY", PROGRAM, "run", "--config=a.toml", "--attach", "--", "env")
    shown = ok("run", "--config=a.toml", "--", *attached)
    assert "APP_DATA=file" in shown and "APP_KEY" not in shown
    os.chmod("a.env", 0o666)
    assert "other users can write" in fails("run", "--config=a.toml", code=78)


IGNORED = """# A comment's quote
KEY="two
lines"\r

  export DQLITEPY_BACKUP=hunter2
hunter2
hunter2+x==
; another comment
LONG=a\\
b
=hunter2
OPEN='hunter2
LOST=1
"""


def ignored_lines(done):
    assert "hunter2" not in done.stdout + done.stderr
    return [int(it) for it in re.findall(r"line (\d+) of \S*a\.env .*What to do", done.stderr)]


def test_commands_name_the_ignored_lines_and_leave_them_without_effect():
    private("a.toml", 'databases = "app"\nprogram = ["true"]')
    private("a.env", IGNORED)
    attached = ("run", "--databases=app", "--", PROGRAM, "run", "--config=a.toml", "--attach", "--", "true")
    for words, code in [
        (("run", "--config=a.toml"), 0),
        (attached, 0),
        (("backup", "--list", "--config=a.toml"), 1),
        (("invite", "--config=a.toml"), 1),
    ]:
        done = run(*words)
        assert (done.returncode, ignored_lines(done)) == (code, [5, 6, 7, 11, 12]), done.stderr
    assert not os.path.exists("hunter2")


def test_a_set_up_names_an_ignored_line_once():
    private("a.env", "hunter2")
    os.mkdir("other")
    private("other/a.env", "hunter2")
    for words in (INIT, (*JOIN, "--config=other/a.toml")):
        done = run(*words, f"--address={free_address()}")
        assert (done.returncode, ignored_lines(done)) == (0, [1]), done.stderr


def test_the_check_fails_until_the_remedy_for_an_ignored_line_is_applied(node):
    private("a.toml", f'dir = "{node[1].dir}"')
    private("a.env", "A=1\nexport DQLITEPY_BACKUP=hunter2\n")
    ok("status", "--config=a.toml")
    done = run("status", "--config=a.toml", "--check", "--json")
    assert (done.returncode, ignored_lines(done), json.loads(done.stdout)["healthy"]) == (1, [2], False)
    subprocess.run(done.stderr.split("`")[1], shell=True, check=True)
    assert Path("a.env").read_text() == "A=1\nDQLITEPY_BACKUP=hunter2\n"
    ok("status", "--config=a.toml", "--check")


def test_an_attached_program_gets_paths_but_no_passwords():
    plain = ["VALKEY_DIR=/var/lib/app", "TOKEN_DB=/var/lib/app/t.db", "DB=file:/var/lib/app/keys.db?_foreign_keys=on"]
    secret = ["MYSQL_PWD=hunter2", "API_KEYS=/hunter2/x", "KEY2=hunter2", "DSN=host=a password=hunter2", "U=x://a?token=hunter2"]
    private("a.toml", 'databases = "app"')
    private("a.env", "\n".join(plain + secret))
    shown = ok("run", "--databases=app", "--", PROGRAM, "run", "--config=a.toml", "--attach", "--", "env").splitlines()
    assert [it for it in plain + secret if it in shown] == plain


@pytest.mark.parametrize("prefix", ["", "DQLITEPY_BACKUP_"])
def test_the_profile_of_the_caller_outranks_the_keys_of_the_service(monkeypatch, prefix):
    os.mkdir(".aws")
    private(".aws/credentials", "[admin]\naws_access_key_id=admin\naws_secret_access_key=x\n")
    private("a.toml", 'backup = "s3://backups/db"')
    private("a.env", f"{prefix}AWS_ACCESS_KEY_ID=service\n{prefix}AWS_SECRET_ACCESS_KEY=x\n")
    with MockStore() as mock:
        monkeypatch.setenv("AWS_ENDPOINT_URL", mock.url)
        for signer in ("service", "admin"):
            run("backup", "--list", "--config=a.toml")
            assert f"Credential={signer}/" in mock.requests[-1].headers["Authorization"]
            monkeypatch.setenv("AWS_PROFILE", "admin")


@pytest.mark.needs("age")
def test_a_backup_into_the_store_of_the_service_is_encrypted_like_it(node):
    subprocess.run(["age-keygen", "-o", "key"], check=True, capture_output=True)
    recipient = subprocess.check_output(["age-keygen", "-y", "key"], text=True).strip()
    private("a.toml", f'dir = "{node[1].dir}"\nbackup = "store"\nbackup-recipient = "{recipient}"\nrestore-identity = "key"')
    ok("--create", node.list, "app.db", "CREATE TABLE t(a)")
    ok("backup", "--config=a.toml", "store")
    assert "encrypted" in fails("restore", "store", "--output=copy.db")
    ok("restore", "--config=a.toml", "--output=copy.db")


@pytest.mark.long
@pytest.mark.needs("root")
def test_root_reads_its_keys_and_becomes_the_user_of_the_service():
    # Other users reach neither tmp_path nor the build.
    with tempfile.TemporaryDirectory(dir="/tmp") as top:
        os.chmod(top, 0o755)
        shutil.copytree(Path(PROGRAM).with_name("dqlitepy-run"), f"{top}/dqlitepy-run")
        shutil.copy(LIBRARY, f"{top}/libdqlitepy.so")
        program = (shutil.copy(PROGRAM, top), f"--config={top}/a.toml")
        subprocess.run(["chmod", "-R", "a+rX", top], check=True)
        options = ("--user=nobody", f"--address={free_address()}", f"--databases={top}/app")
        subprocess.run([*program, *INIT[:3], *options, "--", "/bin/sh", "-c", "echo $USER"], check=True, capture_output=True)
        of_root = shutil.copy(f"{top}/a.secret", Path.cwd())
        assert subprocess.check_output([*program, "run", "--tls-secret", of_root], timeout=120) == b"nobody\n"
        assert all(path.stat().st_uid for path in Path(top, "a.data").rglob("*"))

        os.chmod(".", 0o700)
        refused = subprocess.run([*program, "run", "--restore-from=store"], capture_output=True, text=True, timeout=120)
        # Root may run the service itself with another user's secret, as in a container.
        subprocess.run(["chown", "-R", "root", f"{top}/a.data", f"{top}/app"], check=True)
        as_root = subprocess.run([*program, "run", "--", "id", "-u"], stdout=subprocess.PIPE, timeout=120)
        assert ("has a relative path" in refused.stderr, as_root.stdout) == (True, b"0\n")


def test_init_tries_the_ports_and_the_script():
    taken, free = free_address(), free_address()
    Path("start").write_text("#!/no/such/python\n")
    os.chmod("start", 0o755)
    init = (*INIT, f"--address={free_address()}", "--databases=app")
    with socket.create_server(host_and_port(taken)):
        for options, words in {
            f"--http={taken} -- true": "give --http another port",
            f"--http={free} --check=http://{free}/ -- true": "the program's port",
            f"--cluster={free},{free} -- true": "twice",
            "-- sh /no/such/script": "is missing",
            "-- env -C /usr A=1 sh start.sh": "/usr/start.sh is missing",
            "-- ./start": "first line",
        }.items():
            assert words in fails(*init, *options.split())
    for program in ("sh -c app.sh", "true /new.py", "env --chdir=/bin ./sh"):
        ok(*init, "--dry-run", "--", *program.split())
    assert not os.path.exists("a.toml")


@pytest.mark.long
def test_init_leads_to_join_and_uninit_leaves_a_running_node_alone(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        first, second = cluster.nodes
        ok(*INIT, "--cluster", cluster.list, "--address", first.address)
        first.spawn_command(PROGRAM, "serve", "--config", Path("a.toml").absolute())
        first.wait_for_log("goes on trying")
        assert "dqlitepy join" in fails(*INIT, "--config=b.toml", "--cluster", cluster.list, "--address", second.address)
        ok(*JOIN, "--address", second.address)
        second.spawn_command(PROGRAM, "serve", "--config", Path("b.toml").absolute())
        first.wait_for_log(" serves ")
        assert "a node runs" in fails("uninit", "--config=a.toml", "--yes")


def test_a_corrected_init_keeps_the_data_and_its_secret():
    init, uninit = (*INIT, f"--address={free_address()}", "--databases=app", "--", "sqlite3"), ("uninit", "--config=a.toml")
    database = Path("app/app.db").absolute()
    ok(*init, database, "CREATE TABLE t AS SELECT 7")
    ok("run", "--config=a.toml")
    secret = Path("a.secret").read_text()
    ok(*uninit, "--dry-run")
    assert "--yes" in fails(*uninit)
    assert "dqlitepy uninit --config" in fails(*init, database, "SELECT * FROM t")
    for _ in range(2):
        ok(*uninit, "--yes")
    assert sorted(os.listdir("a.undone-1")) == ["a.invitation", "a.secret", "a.toml"]
    ok(*init, database, "SELECT * FROM t")
    assert ok("run", "--config=a.toml") == "7\n" and Path("a.secret").read_text() == secret


def test_a_failed_service_tells_systemd_why(monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + systemd.getsockname()[1:].decode())
        run("run", "--databases=app", "--import-from=127.0.0.1:1", "--", "true")
        systemd.sendto(b"end", systemd.getsockname())
        assert list(iter(lambda: systemd.recv(4096), b"end"))[-1].startswith(b"STATUS=failed: --import-from")


def test_the_address_of_every_interface_is_refused_with_an_option():
    assert fails("serve", "data", "--address=0.0.0.0:9001").endswith("with --bind\n")


def test_ordinary_spellings_of_a_time():
    store = shutil.copytree(Path(__file__).with_name("store-of-0.2"), "store")
    restore = ("restore", store, "--database=app.db", "--output=copy.db", "--dry-run", "--time")
    # The store begins between 06:33 and 06:34.
    for text in (
        "2024-12-27 06:{minute} UTC",
        "2024-12-27T07:{minute}+01:00",
        "2024-12-26 10:{minute}pm -0800",
        "20241227T06{minute}00.000Z",
        "@{seconds}",
        "27.12.2024 07:{minute} UTC+01:00",
        "27-Dec-2024 06:{minute}:00 +0000 UTC",
        "Friday, December 27th, 2024 at 6:{minute} AM GMT",
        "2024-12-27 07:{minute}:00 +0100 CET",
        "Fri Dec 27 2024 07:{minute}:00 GMT+0100 (Central European Standard Time)",
    ):
        assert "earliest backup" in fails(*restore, text.format(minute=33, seconds=1735281180))
        ok(*restore, text.format(minute=34, seconds=1735281240))
    for text in ("now", "1 Week, 2 Days and an hour Ago", "1.5H ago", "yesterday 0:00 -0500"):
        ok(*restore, text)
    times = ("--stop-timeout=2 Minutes", "--slow-statement-ms=1S")
    ok(*INIT, "--dry-run", f"--address={free_address()}", *times, "--databases=app", "--", "true")
    for text in ("2020-01-31 12:00", "01/02/2020 12:00 UTC", "31.01.20 12:00 UTC", "5M ago", "1,5h ago", "today 1:00 +1:00"):
        fails(*restore, text, code=2)


def test_init_does_without_the_mount_only_if_it_is_told_to():
    options = (*INIT, "--address", free_address(), "--one-instance", "--files=*", "--databases=app")
    ok(*options, "--no-mount", "--", "true")
    assert all("mount = false\n" in Path(name).read_text() for name in ("a.toml", "a.invitation"))
    assert "write " not in ok(*options, "--", "true")
    Path("a.toml").write_text(Path("a.toml").read_text().replace("mount = false\n", ""))
    assert "set `mount = true`" in fails(*options, "--", "true")


@pytest.mark.needs("root", "fuse")
def test_init_refuses_files_where_the_mount_fails():
    words = [PROGRAM, *INIT, "--address", free_address(), "--one-instance", "--files=*", "--databases=app", "--", "true"]
    without_device = ["unshare", "--mount", "sh", "-ec", 'mount --bind /dev/null /dev/fuse; exec "$@"', "sh"]
    done = subprocess.run([*without_device, *words], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 1 and "or say --no-mount" in done.stderr and not os.path.exists("a.toml")
