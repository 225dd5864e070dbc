"""The public suite dbapi-compliance."""

import dbapi20
import pytest

import libdqlitepy


class TestCompliance(dbapi20.DatabaseAPI20Test):
    driver = libdqlitepy

    @pytest.fixture(autouse=True)
    def _database(self, node, database):
        self.connect_kw_args = {"node": node, "database": database}

    def tearDown(self):
        pass  # each test has a database of its own

    def test_nextset(self):
        with self._connect() as connection:  # optional, and a statement has one set of rows
            assert not hasattr(connection.cursor(), "nextset")

    def test_setoutputsize(self):
        with self._connect() as connection:  # may do nothing: values are always read whole
            cursor = connection.cursor()
            cursor.setoutputsize(1)
            assert cursor.execute("SELECT 'long'").fetchone() == ("long",)
