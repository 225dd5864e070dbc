"""The known faults of SQLite 3.55.0, each with an example and its right result.

Each switch of vendor/sqlite-patches is a key of CURED. SQLite 3.40 has the faults of REMAINING too.
"""

from dataclasses import dataclass

LAP = "CREATE TABLE lap(car TEXT, ms INT); INSERT INTO lap VALUES ('x', 71), ('y', 64), ('z', 60), ('w', 66);"
REFUSED = "refused"
SUMS = [f"a + {at}" for at in range(128)]


@dataclass(frozen=True)
class Case:
    script: str
    """Runs after LAP."""
    query: str
    rows: list
    write: str = ""
    """Runs between the script and the query."""
    returned: object = ()
    """The rows of the write, or REFUSED."""


def repeated(text, times):
    return f"replace(printf('%{times}s', ''), ' ', '{text}')"


def series(first, last):
    return f"(WITH s(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM s WHERE i < {last}) SELECT i FROM s)"


CURED = {
    "deleted_cell": Case(
        """CREATE TABLE mail(id PRIMARY KEY, raw, box) WITHOUT ROWID;
        INSERT INTO mail VALUES (2, zeroblob(2300), 'junk'), (3, zeroblob(9000), ''), (4, zeroblob(700), ''),
            (5, zeroblob(700), '');
        CREATE TRIGGER t AFTER DELETE ON lap BEGIN
            DELETE FROM mail WHERE id IN (1, 2) AND box = 'junk'; INSERT INTO mail VALUES (6, '', '');
        END;
        DELETE FROM lap WHERE ms = 60""",
        "SELECT id, length(raw) FROM mail",
        [(3, 9000), (4, 700), (5, 700), (6, 0)],
    ),
    "exhausted_phrase": Case(
        f"""CREATE VIRTUAL TABLE n USING fts4(t);
        BEGIN;
        INSERT INTO n(docid, t) VALUES (0, 'disk error'),
            (3, 'disk' || {repeated(" retry", 400)} || {repeated(" ok", 500)} || ' error'), (6, 'disk error');
        INSERT INTO n(docid, t) SELECT i, 'error in net' FROM {series(7, 3000)};
        COMMIT""",
        "SELECT docid FROM n WHERE n MATCH 'retry NEAR/450 error OR disk' ORDER BY docid DESC",
        [(6,), (3,), (0,)],
    ),
    "phrase_without_counters": Case(
        """CREATE VIRTUAL TABLE n USING fts4(q, a);
        INSERT INTO n VALUES (printf('%.3000c', 's'), printf('%.9000c', 's'));
        INSERT INTO n VALUES ('reset reset', 'unplug router then wait')""",
        """SELECT docid, length(matchinfo(n)) FROM n
        WHERE n MATCH '(router NOT (reset NEAR router)) AND ((wait NEAR unplug) AND reset)'""",
        [(2, 4 * (2 + 4 * 2 * 3))],
    ),
    # These texts are so short that no memory moves. The faulty scan then counts the rows that its statement is writing.
    "vocabulary_rescan": Case(
        """CREATE VIRTUAL TABLE n USING fts5(t); CREATE VIRTUAL TABLE w USING fts5vocab(n, row);
        INSERT INTO n VALUES ('ant bee cat');
        INSERT INTO n SELECT 'ant bee cat' || printf('%.*c', doc, '.') FROM lap CROSS JOIN w WHERE ms > 65""",
        "SELECT length(t) - 11 FROM n WHERE rowid > 1",
        [(1,), (1,), (1,), (4,), (4,), (4,)],
    ),
    "nested_flush": Case(
        """CREATE VIRTUAL TABLE n USING fts5(t);
        INSERT INTO n(n, rank) VALUES ('secure-delete', 1), ('pgsz', 40);
        INSERT INTO n(rowid, t) VALUES (7, 'please order paper toner staples folders and coffee before friday');
        CREATE TABLE r(s, t, FOREIGN KEY (s, t) REFERENCES n_idx);
        BEGIN; INSERT INTO n VALUES ('hi'); SAVEPOINT p; SAVEPOINT q; COMMIT;
        BEGIN; DELETE FROM n WHERE rowid = 7; INSERT INTO n(rowid, t) VALUES (2, 'done'); COMMIT""",
        "SELECT rowid FROM n('done OR hi OR paper')",
        [(2,), (8,)],
    ),
    "replace_recheck": Case(
        """PRAGMA recursive_triggers = 1;
        CREATE TABLE desk(floor, no, who UNIQUE, PRIMARY KEY (floor, no)) WITHOUT ROWID;
        CREATE TRIGGER t BEFORE DELETE ON desk BEGIN SELECT RAISE(IGNORE); END;
        INSERT INTO desk VALUES (1, 4, 'Al'), (2, 6, 'Bo')""",
        "SELECT who FROM desk ORDER BY no",
        [("Al",), ("Bo",)],
        write="UPDATE OR REPLACE desk SET who = 'Al' WHERE no = 6",
        returned=REFUSED,
    ),
    "copied_index": Case(
        """CREATE TABLE a(sku INT PRIMARY KEY) WITHOUT ROWID; INSERT INTO a VALUES (1);
        ALTER TABLE a ADD shop INT NOT NULL DEFAULT 3; CREATE UNIQUE INDEX i ON a(shop);
        CREATE TABLE b(sku INT NOT NULL UNIQUE, shop INT DEFAULT 3 PRIMARY KEY ON CONFLICT ABORT) WITHOUT ROWID;
        INSERT INTO b SELECT * FROM a""",
        "SELECT * FROM b WHERE sku = 1",
        [(1, 3)],
    ),
    "largest_leaf": Case(
        f"""CREATE VIRTUAL TABLE n USING fts5(t); INSERT INTO n(n, rank) VALUES ('pgsz', 65536);
        INSERT INTO n VALUES ({repeated("ok ", 150000)})""",
        "SELECT rowid FROM n('ok')",
        [(1,)],
    ),
    "table_from_casts": Case(
        """CREATE TABLE d AS SELECT CAST(5 AS REAL) mg UNION ALL SELECT CAST(9 AS REAL)
        UNION ALL SELECT NULL UNION ALL SELECT 7.0; UPDATE d SET mg = mg""",
        "SELECT mg / 2 FROM d",
        [(2.5,), (4.5,), (None,), (3.5,)],
    ),
    "shared_cte_order": Case(
        "",
        "WITH l AS (SELECT DISTINCT * FROM lap ORDER BY ms) SELECT car FROM l WHERE ms = (SELECT max(ms) FROM l) ORDER BY car",
        [("x",)],
    ),
    "seek_scan_nulls": Case(
        """CREATE TABLE bug(app, sev, eta); CREATE INDEX i ON bug(app, sev, eta);
        INSERT INTO bug VALUES (7, 1, 9), (7, 2, NULL), (7, 2, 4), (8, 1, NULL), (8, 3, 1), (9, 1, 6); ANALYZE""",
        "SELECT min(eta) FROM bug WHERE app = 7 AND sev IN (1, 2)",
        [(4,)],
    ),
    "window_skipped_rows": Case(
        "",
        "SELECT count(*) FILTER (WHERE ms > 60) OVER (ORDER BY ms ROWS BETWEEN 1 FOLLOWING AND 2 FOLLOWING) FROM lap",
        [(2,), (2,), (1,), (0,)],
    ),
    "own_children": Case(
        """CREATE TABLE a(no INTEGER PRIMARY KEY, mail, payer REFERENCES a);
        CREATE INDEX i ON a(upper(mail)) WHERE payer NOTNULL;
        INSERT INTO a VALUES (5, 'a', 5), (6, 'b', 5); UPDATE a SET no = 5, payer = 5 WHERE no = 5""",
        "SELECT no FROM a WHERE upper(mail) = 'A' AND payer NOTNULL",
        [(5,)],
    ),
    "indexed_aggregate": Case(
        "CREATE INDEX i ON lap(car, CAST(ms AS INT))",
        "SELECT sum(CAST(ms AS INT) = '66') FROM lap GROUP BY car",
        [(1,), (0,), (0,), (0,)],
    ),
    "compound_row_in": Case(
        "CREATE INDEX i ON lap(ms)",
        "SELECT car FROM lap WHERE (ms, car) IN (SELECT ms, car FROM lap EXCEPT VALUES (60, 'q')) ORDER BY car",
        [("w",), ("x",), ("y",), ("z",)],
    ),
    "filtered_distinct": Case(
        "INSERT INTO lap SELECT 'x', 0 FROM lap a, lap b, lap c; CREATE INDEX i ON lap(car, ms); ANALYZE",
        "SELECT count(DISTINCT car) FILTER (WHERE ms > 70) FROM lap",
        [(1,)],
    ),
    "partial_index_constant": Case(
        """CREATE INDEX i ON lap(ms) WHERE car = 'x'; INSERT INTO lap VALUES ('x', 80);
        CREATE TRIGGER t AFTER UPDATE OF ms ON lap BEGIN UPDATE lap SET car = 'out'; END""",
        "SELECT ms FROM lap WHERE typeof(ms) = 'text'",
        [("x",), ("out",)],
        write="UPDATE lap SET ms = car WHERE car = 'x' RETURNING ms",
        returned=[("x",), ("out",)],
    ),
    "long_sorter_header": Case(
        f"""CREATE TABLE t(a, b); CREATE INDEX i ON t({", ".join(SUMS)}, b);
        INSERT INTO t(b) VALUES (0), (1), (0), (1)""",
        f"SELECT b, count(coalesce({', '.join(SUMS)})) FROM t INDEXED BY i WHERE a + 0 ISNULL GROUP BY b",
        [(0, 0), (1, 0)],
    ),
    "mixed_arms": Case("", "SELECT * FROM (SELECT ms FROM lap EXCEPT SELECT 60) WHERE ms = '60'", []),
    "merged_column_in": Case(
        "CREATE TABLE a(ms TEXT)", "SELECT ms FROM a FULL JOIN lap USING (ms) GROUP BY ms HAVING ms IN (1, 2, 60)", [(60,)]
    ),
    "strict_negative_zero": Case(
        "CREATE TABLE m(cents INT) STRICT; INSERT INTO m VALUES (-5 * 0.0)", "SELECT cents FROM m", [(0,)]
    ),
    "json_each_input": Case(
        """CREATE TABLE a(x); CREATE TABLE b(v, p, q, r, s, t); INSERT INTO b(s) VALUES (jsonb('["zz"]'))""",
        """SELECT j.value FROM a RIGHT JOIN json_each((SELECT jsonb('["42"]'))) j ON 0
        LEFT JOIN b ON v = j.value AND concat(p, q, r, s, t) RIGHT JOIN lap ON 1""",
        [("42",)] * 4,
    ),
}

COUNT = "SELECT count(*) FROM lap"
REMAINING = {
    "order_of_a_triggers_select": Case(
        """CREATE TRIGGER t BEFORE INSERT ON lap BEGIN
            SELECT CASE WHEN ms = 60 THEN RAISE(ABORT, 'closed') END FROM lap ORDER BY ms LIMIT 1;
        END""",
        COUNT,
        [(4,)],
        write="INSERT INTO lap VALUES ('v', 1)",
        returned=REFUSED,
    ),
    "subquery_in_or": Case(
        "CREATE TABLE o(id, shop); CREATE INDEX i ON o(shop, id); CREATE INDEX j ON o(id); INSERT INTO o VALUES (60, 9)",
        """SELECT id FROM (SELECT *, (SELECT car FROM lap WHERE ms = id) c FROM o)
        WHERE (shop = 8 OR id = 60) AND (c = 'z' OR c = 'y')""",
        [(60,)],
    ),
    "offset_behind_distinct": Case(
        "", "SELECT (SELECT DISTINCT ms FROM lap UNION ALL SELECT 0 WHERE 0 LIMIT 1 OFFSET 4)", [(None,)]
    ),
    "collation_of_in": Case(
        "INSERT INTO lap VALUES ('X', 1); CREATE INDEX i ON lap(car COLLATE NOCASE)",
        "SELECT min(car) FROM lap WHERE car COLLATE NOCASE IN ('x', 'q')",
        [("X",)],
    ),
    "distinct_row_in": Case(
        "CREATE TABLE a(c COLLATE NOCASE, m); INSERT INTO a VALUES ('X', 1), ('x', 71); CREATE INDEX i ON lap(car)",
        "SELECT ms FROM lap WHERE (car, ms) IN (SELECT DISTINCT * FROM a)",
        [(71,)],
    ),
    "sorted_union_in_a_trigger": Case(
        """CREATE TABLE a(n);
        CREATE TRIGGER t AFTER DELETE ON lap BEGIN INSERT INTO a SELECT 'li' UNION SELECT 'LI' ORDER BY 1 COLLATE NOCASE; END;
        DELETE FROM lap WHERE ms = 60""",
        "SELECT count(*) FROM a",
        [(2,)],
    ),
    "merged_column_in_a_subquery": Case(
        "CREATE TABLE l(k TEXT); CREATE TABLE r(k REAL); INSERT INTO r VALUES (60)",
        "SELECT k FROM l FULL JOIN r USING (k) WHERE k IN (SELECT 60)",
        [(60.0,)],
    ),
    "window_over_a_constant_group": Case("", "SELECT 2026 y, sum(count(*)) OVER () FROM lap GROUP BY y", [(2026, 4)]),
    "affinity_of_an_outer_column": Case(
        "", "SELECT 1 FROM (SELECT ms m FROM lap) WHERE EXISTS (SELECT 1 FROM (SELECT m n) WHERE n = '60')", [(1,)]
    ),
    "returned_rowid_of_fts5": Case(
        "CREATE VIRTUAL TABLE n USING fts5(t)",
        COUNT,
        [(4,)],
        write="INSERT INTO n VALUES ('hi') RETURNING rowid",
        returned=[(1,)],
    ),
    "using_in_parentheses": Case(
        "CREATE TABLE a(ms); CREATE TABLE b(z)",
        "SELECT count(*) FROM lap JOIN (a JOIN b FULL JOIN lap l USING (ms)) USING (ms)",
        [(4,)],
    ),
    "or_before_a_right_join": Case(
        "CREATE TABLE e(id INTEGER PRIMARY KEY, boss); INSERT INTO e VALUES (3, 3)",
        """SELECT m.boss FROM e JOIN e m ON m.id = e.id RIGHT JOIN lap
        WHERE unlikely(m.boss = 9) OR unlikely(m.boss ISNULL) ORDER BY 1""",
        [],
    ),
    "returned_row_of_a_view": Case(
        "CREATE VIEW v AS SELECT ms FROM lap; CREATE TRIGGER t INSTEAD OF INSERT ON v BEGIN SELECT 1; END",
        COUNT,
        [(4,)],
        write="INSERT INTO v VALUES ('5') RETURNING ms",
        returned=[(5,)],
    ),
}
