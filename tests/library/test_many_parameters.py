"""Each new leader without receipts has to show that it reads many parameters. tests/interop has a real one that does not."""

from contextlib import closing

import libdqlitepy
import pytest

from .replaying import proxied_node

# Clears the flags of OPEN that follow the name.
NO_RECEIPTS = {b"many.db\0\xc2": b"many.db\0\0"}
MISREADS = NO_RECEIPTS | {b"?256 IS NOT NULL": b"?256 IS NULL"}


def test_each_connection_is_probed_once(tmp_path):
    def read():
        return db.execute("SELECT ?300", list(range(300))).fetchall()

    def change_leader(replacements):
        node.proxy.replacements = replacements
        node.proxy.cut("SELECT ?")

    with (
        proxied_node(tmp_path, is_distant=True) as node,
        closing(libdqlitepy.connect(addresses=[node.address], database="many.db")) as db,
    ):
        assert read() == [(299,)]
        # In the first round, the query that is repeated has no PREPARE.
        for _ in range(2):
            change_leader(MISREADS)
            with pytest.raises(libdqlitepy.ProgrammingError, match="255 parameters"):
                read()
            change_leader(NO_RECEIPTS)
            assert read() == [(299,)]
            node.proxy.replacements = MISREADS
            assert read() == [(299,)]
