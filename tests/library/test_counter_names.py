"""A new leader resets changes(). That concerns only statements that call the function."""

from contextlib import closing


def test_a_table_named_like_a_counter_works_after_a_leader_change(steady):
    with closing(steady.connect()) as db:
        db.execute("CREATE TABLE changes(path)")
        db.execute("INSERT INTO changes(path) VALUES (1)")
        steady.settle().kill()
        steady.settle(roles=False)
        db.execute("INSERT INTO changes(path) VALUES (2)")
        assert db.execute("WITH total_changes(n) AS (SELECT count(*) FROM changes) SELECT n FROM total_changes").fetchall() == [
            (2,)
        ]
        assert db.execute("SELECT total_changes( )").fetchall() == [(2,)]
