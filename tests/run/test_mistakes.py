"""What `dqlitepy run` and `dqlitepy folder` do about a new user's likely mistakes."""

import socket

from support import PROGRAM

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


def test_a_missing_program_gets_advice(host):
    (host.folder / "app.py").touch()
    for program, advice in [("app.py", "write ./app.py"), ("python3 app.py", "leave out the quotes")]:
        done = host.once(program=[program], check=False)
        assert done.returncode == 127 and advice in done.stderr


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
