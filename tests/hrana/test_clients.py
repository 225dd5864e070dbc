"""Unmodified clients handle values, batches, transactions and migrations. The programs in `programs` have the checks."""

import re
import ssl

import pytest
from support import ROOT, host_and_port
from support.tools import need

from .clients import INSTALLED, Project, self_signed
from .raw import describe, sequence

pytestmark = pytest.mark.needs("node")

BASICS = ("basics.mjs", "basics.py")
KIT = "node_modules/drizzle-kit/bin.cjs"
IS_NAME_REQUIRED = "SELECT \"notnull\" FROM pragma_table_info('authors') WHERE name = 'name'"


@pytest.fixture
def project(member, database, tmp_path):
    """Has the manual's configuration of drizzle-kit."""
    project = Project(tmp_path / "project", member.url, member.cluster.token(database))
    (configuration,) = re.findall(r"```js\n(.*?)```", (ROOT / "docs/using/http.md").read_text(), re.DOTALL)
    (project.folder / "drizzle.config.js").write_text(configuration)
    return project


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def require_names(project):
    """SQLite has to rebuild the table for this change."""
    edit(project.folder / "schema.mjs", "name: text()", "name: text().notNull()")


@pytest.mark.parametrize("program", BASICS)
def test_values_batches_transactions_and_a_migration(project, program):
    project.run(program)


def test_a_description_does_not_make_the_first_write_fail(member, database, client):
    """Python's client sends these requests for each transaction."""
    insert, other = "INSERT INTO t VALUES (1)", member.client(database)
    other.sql("CREATE TABLE t(a)")
    for end in ("ROLLBACK", "COMMIT"):
        client.sql("BEGIN")
        client.ok(describe(insert))
        other.sql(insert)
        client.ok(sequence(insert), describe(insert))
        client.sql(end)
    assert other.sql("SELECT count(*) FROM t") == [(3,)]


@pytest.mark.long
@pytest.mark.parametrize("program", BASICS)
def test_the_same_on_a_follower(trio, database, program, tmp_path):
    Project(tmp_path / "project", trio.followers()[0].url, trio.token(database)).run(program)


@pytest.mark.long
@pytest.mark.parametrize("program", BASICS)
def test_the_same_with_https(own_member, program, tmp_path):
    certificate, key = self_signed(tmp_path, host_and_port(own_member.sql)[0])
    own_member.launch(f"--sql-cert={certificate}", f"--sql-key={key}").ready(ssl.create_default_context(cafile=certificate))
    Project(tmp_path / "project", f"libsql://{own_member.sql}", own_member.cluster.token(), certificate).run(program)


@pytest.mark.parametrize("program", ["rebuild.py", "rebuild.mjs"], ids=["alembic", "kysely"])
def test_a_rebuilt_table_keeps_its_children(project, client, program):
    client.sql("CREATE TABLE authors(id INTEGER PRIMARY KEY, name TEXT)")
    client.sql("CREATE TABLE books(author REFERENCES authors ON DELETE CASCADE)")
    client.ok(sequence("INSERT INTO authors VALUES (1, 'a'), (2, 'b'); INSERT INTO books VALUES (1), (2)"))
    project.run(program)
    assert client.sql(IS_NAME_REQUIRED) == [(1,)]
    client.sql("DELETE FROM authors WHERE id = 1")
    assert client.sql("SELECT * FROM books") == [(2,)]


@pytest.mark.long
def test_drizzle_migrates_a_table_and_keeps_its_children(project, client):
    project.run(KIT, "generate")
    project.run(KIT, "migrate")
    project.run("drizzle.mjs")
    require_names(project)
    project.run(KIT, "generate")
    assert "DROP TABLE `authors`" in max(project.folder.glob("drizzle/*.sql")).read_text()
    project.run(KIT, "migrate")
    assert client.sql(IS_NAME_REQUIRED) == [(1,)]
    assert client.sql("SELECT * FROM books") == [(1, 1), (2, 1)]


@pytest.mark.long
@pytest.mark.parametrize("dialect", ["sqlite", "turso"])
def test_a_push_of_drizzle_deletes_no_children(project, client, dialect):
    project.run(KIT, "push")
    project.run("drizzle.mjs")
    require_names(project)
    edit(project.folder / "drizzle.config.js", '"sqlite"', f'"{dialect}"')
    schema = client.sql("SELECT sql FROM sqlite_schema")
    printed = project.attempt(KIT, "push", "--force").stdout
    assert client.sql("SELECT * FROM books") == [(1, 1), (2, 1)]
    assert {"sqlite": "foreign keys would stay enforced", "turso": "syntax error"}[dialect] in printed
    assert client.sql("SELECT sql FROM sqlite_schema") == schema
    if dialect == "sqlite":
        assert "drizzle-kit" in re.search("foreign keys would stay enforced.*", printed)[0]
        project.run(KIT, "pull")
        (first,) = project.folder.glob("drizzle/0000_*.sql")
        first.write_text("")
        project.run(KIT, "generate")
        project.run(KIT, "migrate")
        assert client.sql(IS_NAME_REQUIRED) == [(1,)]
        assert client.sql("SELECT * FROM books") == [(1, 1), (2, 1)]


@pytest.mark.long
def test_two_instances_of_prisma_create_unrelated_rows(project, client):
    need(INSTALLED / "node_modules/prisma")
    client.ok(sequence("CREATE TABLE Author(id INTEGER PRIMARY KEY); INSERT INTO Author VALUES (1), (2)"))
    client.sql("CREATE TABLE Book(id INTEGER PRIMARY KEY AUTOINCREMENT, authorId INTEGER NOT NULL REFERENCES Author)")
    # Otherwise Prisma would look for updates, and download an engine that only its migrations need.
    project.settings["env"] |= {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": "/bin/true"}
    project.run("node_modules/prisma/build/index.js", "generate", "--no-hints")
    project.run("prisma.mjs")
    assert client.sql("SELECT authorId, count(*) FROM Book GROUP BY 1") == [(1, 50), (2, 50)]
