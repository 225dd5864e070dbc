"""What `dqlitepy run` and `dqlitepy folder` do about a new user's likely mistakes."""

import socket
import subprocess

import pytest
from support import BUSY, PROGRAM

from .hosts import execute, plain_database

CREATE = "CREATE TABLE t(a)"


def test_undelete_takes_paths_that_lead_into_the_folder(host):
    name = host.folder.name
    script = f"mkdir {name}; for db in a.db {name}/a.db; do sqlite3 $db '{CREATE}'; rm $db; done"
    host.once(program=["sh", "-c", script])

    def undelete(*words):
        return execute(*host.command(PROGRAM, "folder", "undelete", host.dir, *words), cwd=host.folder.parent).stdout

    # A path that `folder list` shows comes first.
    assert undelete(f"{name}/a.db").startswith(f"{name}/a.db is back")
    assert undelete(f"{name}/a.db", "--as", f"{name}/b.db").startswith("b.db is back")


def test_attach_before_the_first_start_may_be_repeated(host):
    done = host.attach("true", check=False)
    assert done.returncode == 69 and "has not served" in done.stderr


@pytest.mark.parametrize("ending", ["serves", "is killed"])
def test_attach_waits_while_run_starts(hosts, ending):
    cluster = hosts(2)
    first, second = cluster[1], cluster[2]
    first.start().wait_for_log("goes on trying")
    words = first.command(PROGRAM, "run", "--attach", first.dir, "--", "sqlite3", first.folder / "app.db", CREATE)
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as job:
        assert "is still starting; waiting" in job.stderr.readline()
        if ending == "serves":
            second.start()
            assert job.wait(30 * BUSY) == 0, job.stderr.read()
            assert second.ready().sql("app.db", ".tables") == ["t"]
        else:
            first.worker.process.kill()
            assert job.wait(30 * BUSY) == 69 and "has not served" in job.stderr.read()


def test_a_program_that_cannot_start_gets_advice(host):
    (host.folder / "app.py").touch()
    (host.folder / "script").write_text("#!/missing/python\n")
    (host.folder / "script").chmod(0o755)
    for program, code, advice in [
        ("app.py", 127, "write ./app.py"),
        ("python3 app.py", 127, "leave out the quotes"),
        ("missing", 127, "install it"),
        ("./missing", 127, "correct the path"),
        ("./script", 127, "install its interpreter"),
        ("./app.py", 126, "chmod +x"),
        ("./", 126, "not a folder"),
    ]:
        done = host.once(program=[program], check=False)
        assert done.returncode == code and advice in done.stderr, done.stderr


def test_wrong_options_get_advice(host):
    (host.folder / "file").touch()
    node = f"--databases . --address {host.address}"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for words, code, advice in [
            ("run --databases file/below -- true", 78, "correct --databases"),
            ("run --databases . --dir file -- true", 78, "correct --dir"),
            (f"run --databases other --address 127.0.0.1:{taken.getsockname()[1]} -- true", 70, "choose another address"),
            (f"run {node} --import-from 127.0.0.1:1 -- true", 78, f"name one of {host.address}"),
            (f"run {node} --join {host.address} -- true", 2, "list its members: --cluster"),
            (f"serve node --join={host.address}", 2, "list its members: --cluster"),
            (f"run {node} true", 2, "write -- before the program"),
            ("run --attach missing -- true", 69, "no such folder"),
        ]:
            done = execute(*host.command(PROGRAM, *words.split()), cwd=host.folder, check=False)
            assert done.returncode == code and advice in done.stderr, done.stderr


def test_a_cluster_that_does_not_answer_gets_advice(hosts):
    cluster = hosts(2)
    host, absent = cluster[1], cluster[2]
    host.spawn_command(
        PROGRAM, "run", "--databases", host.folder, "--address", host.address, "--cluster", absent.address, "--", "true"
    )
    host.wait_for_log("What to do: check that the members of --cluster run")


def test_a_mistyped_folder_gets_a_warning(host, tmp_path):
    done = host.once(program=["sqlite3", plain_database(tmp_path / "app.db"), "SELECT * FROM t"])
    assert any("warning" in line and "check --databases" in line for line in done.stderr.splitlines())


def test_a_placeholder_of_an_inner_folder_is_not_just_called_a_copy(host):
    inner = host.folder / "inner"
    node = ("--dir", host.folder.parent / "other", "--address", host.address)
    execute(*host.command(PROGRAM, "run", *node, "--databases", inner, "--", "sqlite3", inner / "a.db", CREATE))
    assert "correct --databases" in host.once(program=["sqlite3", "inner/a.db", ".tables"], check=False).stderr


def test_serve_names_the_data_directory_of_a_folder(host):
    execute(*host.command(PROGRAM, "run", "--address", host.address, "--databases", host.folder, "--", "true"))
    assert f"{host.folder}/.dqlitepy" in execute(*host.command(PROGRAM, "serve", host.folder), check=False).stderr


def test_an_http_port_in_use_gets_advice(host):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        done = host.once("--http", taken.getsockname()[1], check=False)
    assert done.returncode == 70 and "is in use by another socket" in done.stderr
