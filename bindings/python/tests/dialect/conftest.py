"""Runs SQLAlchemy's suite for dialects on a node in this process."""

import tempfile

import pytest
from support import free_address

import libdqlitepy
from libdqlitepy.sqlalchemy import register_dqlite_node

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

from sqlalchemy import event  # noqa: E402
from sqlalchemy.dialects import registry  # noqa: E402
from sqlalchemy.dialects.sqlite import provision as sqlite  # noqa: E402
from sqlalchemy.testing import provision  # noqa: E402
from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402, F403

# The suite chooses between create_engine and create_async_engine by the URL alone.
registry.register("libdqlitepy.aio", "libdqlitepy.sqlalchemy", "AsyncDialect")

# What SQLAlchemy does for its own SQLite drivers, which it recognises by the beginning of the URL.
provision.generate_driver_url.for_db("libdqlitepy")(lambda url, driver, query: url)
provision.temp_table_keyword_args.for_db("libdqlitepy")(lambda config, engine: {"prefixes": ["TEMPORARY"]})
provision.upsert.for_db("libdqlitepy")(sqlite._upsert)

node = libdqlitepy.Node(free_address(), tempfile.mkdtemp(), busy_timeout_ms=500)
node.start()
register_dqlite_node(node)


@provision.post_configure_testing_engine.for_db("libdqlitepy")
def _attach(url, engine, options, scope):
    """Gives each connection a second schema. It is a temporary one: a cluster's databases cannot be attached."""
    event.listen(engine, "connect", lambda connection, _: connection.execute("ATTACH '' AS test_schema"))
