"""SQLAlchemy's suite for dialects."""

from sqlalchemy import event
from sqlalchemy.testing import config
from sqlalchemy.testing.suite import *  # noqa: F403
from sqlalchemy.testing.suite import ServerSideCursorsTest as _ServerSideCursorsTest
from sqlalchemy.testing.suite import UnicodeSchemaTest as _UnicodeSchemaTest

from libdqlitepy.sqlalchemy import _StreamingCursor


class ServerSideCursorsTest(_ServerSideCursorsTest):
    """It recognises the cursors of SQLAlchemy's own drivers only."""

    def _is_server_side(self, cursor):
        return isinstance(cursor, _StreamingCursor)


class UnicodeSchemaTest(_UnicodeSchemaTest):
    """Its foreign keys refer to columns that are not unique, which SQLite refuses when it checks foreign keys."""

    @staticmethod
    def _check_no_foreign_keys(connection, record, proxy):
        connection.execute("PRAGMA foreign_keys = OFF")

    @classmethod
    def setup_bind(cls):
        event.listen(config.db, "checkout", cls._check_no_foreign_keys)
        return config.db

    @classmethod
    def dispose_bind(cls, bind):
        event.remove(bind, "checkout", cls._check_no_foreign_keys)
        bind.dispose()
