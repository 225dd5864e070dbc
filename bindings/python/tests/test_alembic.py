"""Migrations with Alembic, with the env.py that `alembic init` writes."""

import pytest
from alembic import command
from alembic.config import Config
from sqlalchemy import create_engine, text
from sqlalchemy.exc import IntegrityError

# Three revisions: tables with rows, a rebuilt table that others refer to (with a change of rows before it), a mistake.
REVISIONS = {
    "one": """
    op.create_table("author", sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.String(50)))
    author = sa.ForeignKey("author.id", ondelete="CASCADE")
    op.create_table("book", sa.Column("id", sa.Integer, primary_key=True), sa.Column("author", sa.Integer, author))
    op.execute("INSERT INTO author VALUES (1, 'Ada'), (2, NULL)")
    op.execute("INSERT INTO book VALUES (1, 1), (2, 1), (3, 2)")

def downgrade():
    op.drop_table("book")
    op.drop_table("author")
""",
    "two": """
    op.execute("UPDATE author SET name = 'unknown' WHERE name IS NULL")
    with op.batch_alter_table("author") as batch:
        batch.alter_column("name", existing_type=sa.String(50), nullable=False)
        batch.add_column(sa.Column("born", sa.Integer))

def downgrade():
    with op.batch_alter_table("author") as batch:
        batch.drop_column("born")
        batch.alter_column("name", existing_type=sa.String(50), nullable=True)
""",
    "three": """
    op.add_column("book", sa.Column("title", sa.String(50)))
    op.execute("DELETE FROM author WHERE id = 2")

def downgrade():
    pass
""",
}


@pytest.fixture(params=["generic", "async"])
def migrations(request, node, database, tmp_path):
    config = Config(tmp_path / "alembic.ini")
    command.init(config, str(tmp_path / "migrations"), template=request.param)
    config.set_main_option("sqlalchemy.url", f"libdqlitepy://{node.address}/{database}")
    before = None
    for revision, body in REVISIONS.items():
        head = f"import sqlalchemy as sa\nfrom alembic import op\nrevision, down_revision = {revision!r}, {before!r}\n"
        (tmp_path / f"migrations/versions/{revision}.py").write_text(f"{head}\ndef upgrade():{body}")
        before = revision
    return config


def test_up_and_down(migrations, connection):
    def state():
        tables = [row[0] for row in connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name")]
        columns = [row[0] for row in connection.execute("SELECT name FROM pragma_table_info('author')")]
        books = connection.execute("SELECT count(*) FROM book").fetchone() if "book" in tables else None
        return tables, columns, books, connection.execute("SELECT version_num FROM alembic_version").fetchall()

    tables = ["alembic_version", "author", "book"]
    command.upgrade(migrations, "one")
    assert state() == (tables, ["id", "name"], (3,), [("one",)])
    command.upgrade(migrations, "two")
    assert state() == (tables, ["id", "name", "born"], (3,), [("two",)])
    with pytest.raises(IntegrityError, match="foreign_key_check"):
        command.upgrade(migrations, "three")
    assert state() == (tables, ["id", "name", "born"], (3,), [("two",)])  # nothing of the third was kept
    assert connection.execute("SELECT name FROM author ORDER BY id").fetchall() == [("Ada",), ("unknown",)]
    command.downgrade(migrations, "one")
    assert state() == (tables, ["id", "name"], (3,), [("one",)])
    command.downgrade(migrations, "base")
    assert state() == (["alembic_version"], [], None, [])
    with create_engine(migrations.get_main_option("sqlalchemy.url")).connect() as after:
        assert after.scalar(text("SELECT 1")) == 1
