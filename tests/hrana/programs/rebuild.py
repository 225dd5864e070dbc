"""Makes authors.name required, with Alembic's batch mode and sqlalchemy-libsql."""

import os

from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import create_engine

engine = create_engine(os.environ["URL"].replace("http", "sqlite+libsql", 1), connect_args={"auth_token": os.environ["TOKEN"]})
with engine.begin() as connection, Operations(MigrationContext.configure(connection)).batch_alter_table("authors") as table:
    table.alter_column("name", nullable=False)
