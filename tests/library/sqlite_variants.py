"""Random variants of the faults in sqlite_faults.py, for a comparison with SQLite 3.40.

Each function has the name of a patch's switch, and yields the statements of one variant. Where 3.40 shares the fault or lacks a
feature, it yields a pair: our statement, and one for 3.40 that must have the same outcome. With None there, ours must succeed.
"""

from .sqlite_faults import repeated, series

WORDS = "disk error net retry paper toner coffee friday".split()
NUMBERS = [1, 2, 3, 4, 5, "NULL"]
TEXTS = ["'a'", "'A'", "'b'", "'B'", "'c'", "'2'", "NULL"]


def fill(dice, table, *columns, most=30):
    rows = (", ".join(str(dice.choice(values)) for values in columns) for _ in range(dice.randint(1, most)))
    return f"INSERT INTO {table} VALUES ({'), ('.join(rows)})"


def maybe(dice, text):
    return dice.choice([text, ""])


def sentence(dice, most=12):
    return " ".join(dice.choices(WORDS, k=dice.randint(1, most)))


def deleted_cell(dice):
    yield f"CREATE TABLE t(id, raw, box, PRIMARY KEY (id {maybe(dice, 'DESC')})) WITHOUT ROWID"
    yield f"CREATE INDEX i ON t({dice.choice(['box', 'raw', 'box, raw'])})" if dice.random() < 0.3 else "SELECT 1"
    for key in range(2, dice.randint(5, 12)):
        yield f"INSERT INTO t VALUES ({key}, zeroblob({dice.choice([700, 2300, 2300, 9000, 70000])}), {dice.random() < 0.7})"
    yield "CREATE TABLE job(id)"
    write = dice.choice(["INSERT INTO t VALUES (100 + new.id, '', 0)", "UPDATE t SET box = 1 WHERE id = new.id + 1"])
    yield f"CREATE TRIGGER r AFTER INSERT ON job BEGIN DELETE FROM t WHERE id IN (1, new.id) AND box; {write}; END"
    for key in dice.sample(range(2, 8), 3):
        yield f"INSERT INTO job VALUES ({key})"
    yield "SELECT id, length(raw), box FROM t ORDER BY id"


def exhausted_phrase(dice):
    yield "CREATE VIRTUAL TABLE n USING fts4(t)"
    long = f"'disk' || {repeated(' retry', dice.randint(1, 600))} || {repeated(' ok', dice.randint(0, 600))} || ' error'"
    yield "BEGIN"
    yield f"INSERT INTO n(docid, t) VALUES ({dice.randint(-1, 1)}, 'disk error'), (3, {long}), (6, 'disk error')"
    # A word is deferred if it is that frequent. These rows match nothing, so 3.40 does without them, and defers nothing.
    yield f"INSERT INTO n(docid, t) SELECT i, 'error in net' FROM {series(7, dice.randint(2500, 4000))}", None
    yield "COMMIT"
    near = f"retry NEAR/{dice.choice([5, 450, 900])} error"
    for search in (f"{near} OR disk", f"disk OR {near}", f"({near}) OR (disk error)"):
        yield f"SELECT docid FROM n WHERE n MATCH '{search}' ORDER BY docid {dice.choice(['DESC', 'DESC', 'ASC'])}"


def phrase_without_counters(dice):
    yield "CREATE VIRTUAL TABLE n USING fts4(q, a)"
    # Rows of this size make SQLite defer words.
    yield f"INSERT INTO n VALUES (printf('%.{dice.randint(1, 5000)}c', 's'), printf('%.{dice.randint(7000, 20000)}c', 's'))"
    yield f"INSERT INTO n VALUES ('{'reset ' * dice.randint(1, 4)}', 'unplug router then wait {sentence(dice, 3)}')"
    search = f"(router NOT (reset NEAR/{dice.randint(1, 9)} router)) AND ((wait NEAR unplug) AND reset)"
    yield f"SELECT docid, length(matchinfo(n, 'pcx')) FROM n WHERE n MATCH '{search}'", "SELECT 2, 104"


def vocabulary_rescan(dice):
    yield f"CREATE VIRTUAL TABLE n USING fts5(t, detail = {dice.choice(['full', 'column', 'none'])})"
    yield f"CREATE VIRTUAL TABLE w USING fts5vocab(n, {dice.choice(['row', 'col'])})"
    words = " ".join(dice.sample(WORDS, dice.randint(2, 4)))
    yield f"INSERT INTO n VALUES ('{words}')"
    text = f"{repeated(words + ' ', dice.choice([1, 50, 900]))} || printf('%.*c', doc, '.')"
    rounds = dice.randint(2, 4)
    yield f"INSERT INTO n SELECT {text} FROM {series(1, rounds)} CROSS JOIN w", None
    for _ in range(rounds):
        yield "SELECT 1 WHERE 0", f"INSERT INTO n SELECT {text} FROM w"
    yield "SELECT length(t) FROM n ORDER BY rowid"
    yield "SELECT term, doc FROM w"


def nested_flush(dice):
    yield "CREATE VIRTUAL TABLE n USING fts5(t)"
    yield f"INSERT INTO n(n, rank) VALUES ('secure-delete', 1), ('pgsz', {dice.choice([32, 40, 64])})", None
    yield "CREATE TABLE r(s, t, FOREIGN KEY (s, t) REFERENCES n_idx)", None
    for key in range(10, 13):
        yield f"INSERT INTO n(rowid, t) VALUES ({key}, '{' '.join(word + str(key) for word in WORDS)} {sentence(dice)}')"
    yield from ("BEGIN", "INSERT INTO n VALUES ('net')", "SAVEPOINT p", "SAVEPOINT q", "COMMIT", "BEGIN")
    for key in dice.sample(range(10, 13), dice.randint(1, 3)):
        yield f"DELETE FROM n WHERE rowid = {key}"
        yield f"INSERT INTO n(rowid, t) VALUES ({key - 9}, '{sentence(dice)}')"
        if dice.random() < 0.3:
            yield from (
                "SAVEPOINT s",
                f"INSERT INTO n VALUES ('{sentence(dice)}')",
                f"{dice.choice(['ROLLBACK TO', 'RELEASE'])} s",
            )
    yield "COMMIT"
    for word in dice.sample(WORDS, 3):
        yield f"SELECT rowid, round(rank, 9) FROM n('{word}*') ORDER BY rowid"


def replace_recheck(dice):
    key = ", ".join(dice.sample("abc", dice.randint(2, 3)))
    table = f"CREATE TABLE t(a, b, c, who UNIQUE, PRIMARY KEY ({key}))"
    yield "PRAGMA recursive_triggers = 1"
    yield f"{table} WITHOUT ROWID", table
    yield f"CREATE TRIGGER r BEFORE DELETE ON t WHEN old.who % 2 = {dice.randint(0, 1)} BEGIN SELECT RAISE(IGNORE); END"
    yield fill(dice, "t", *[range(3)] * 3, range(8)).replace("INSERT", "INSERT OR IGNORE")
    for _ in range(5):
        yield f"UPDATE OR REPLACE t SET who = {dice.randrange(8)} WHERE who = {dice.randrange(8)}"
    yield "SELECT * FROM t ORDER BY who"


def copied_index(dice):
    yield "CREATE TABLE a(sku INT PRIMARY KEY) WITHOUT ROWID"
    yield "INSERT INTO a VALUES (1)"
    shop = f"shop INT NOT NULL DEFAULT {dice.randint(1, 5)}"
    yield f"ALTER TABLE a ADD {shop}"
    yield "CREATE UNIQUE INDEX i ON a(shop)"
    yield f"INSERT INTO a SELECT i, 1000 - i FROM {series(2, dice.randint(2, 400))}"
    sku, shop = dice.choice([("UNIQUE", f"{shop} PRIMARY KEY ON CONFLICT ABORT"), ("PRIMARY KEY", f"{shop} UNIQUE")])
    yield f"CREATE TABLE b(sku INT NOT NULL {sku}, {shop}) WITHOUT ROWID"
    yield "INSERT INTO b SELECT * FROM a", "INSERT INTO b SELECT * FROM a WHERE 1"
    yield from ("SELECT * FROM b ORDER BY sku", "SELECT * FROM b ORDER BY shop")


def largest_leaf(dice):
    yield "CREATE VIRTUAL TABLE n USING fts5(t)"
    yield f"INSERT INTO n(n, rank) VALUES ('pgsz', {dice.choice([65536, 65535, dice.randint(65500, 65536)])})", None
    # The positions of one word fill two leaves.
    yield f"INSERT INTO n VALUES ({repeated('ok ', dice.randint(132000, 150000))} || '{sentence(dice)}')"
    yield f"INSERT INTO n VALUES ('ok {sentence(dice)}')"
    yield from (f"SELECT rowid FROM n('{word}')" for word in ("ok", *dice.sample(WORDS, 2)))


def table_from_casts(dice):
    kinds = [dice.choice(["REAL", "REAL", "INT"])] * dice.randint(2, 4)
    if mixed := dice.random() < 0.4:
        kinds[-1] = "NUMERIC"
    arms = " UNION ALL ".join(f"SELECT CAST({dice.choice([5, 9, 2.5, 7.0])} AS {kind}) mg" for kind in kinds)
    arms += dice.choice(["", " UNION ALL SELECT NULL", " UNION ALL SELECT 9.0" * (kinds[0] == "REAL")])
    create = f"CREATE TABLE d AS {dice.choice([arms, f'SELECT * FROM ({arms})'])}"
    if mixed:
        yield create, "CREATE TABLE d(mg NUM)"
        yield "SELECT 1 WHERE 0", f"INSERT INTO d {arms}"
    else:
        yield create
    yield "CREATE INDEX i ON d(mg / 2)"
    yield from ("SELECT mg / 2 FROM d ORDER BY rowid", "UPDATE d SET mg = mg", "SELECT mg FROM d ORDER BY rowid")


def shared_cte_order(dice):
    yield "CREATE TABLE t(a, b)"
    yield fill(dice, "t", NUMBERS, range(50))
    for _ in range(4):
        cte = f"SELECT {dice.choice(['DISTINCT', 'DISTINCT', ''])} * FROM t ORDER BY b {maybe(dice, 'DESC')}"
        inner = dice.choice(
            ["max(b) FROM l", "min(b) FROM l", "b FROM l ORDER BY b LIMIT 1", "count(*) FROM (SELECT b FROM l GROUP BY b)"]
        )
        outer = dice.choice(["l", "l, (SELECT 1)", "(SELECT * FROM l LIMIT 99)"])
        kind = dice.choice(["", "", "MATERIALIZED", "NOT MATERIALIZED"])
        yield f"WITH l AS {kind} ({cte}) SELECT a, b, (SELECT {inner}) FROM {outer} ORDER BY a, b"


def seek_scan_nulls(dice):
    yield "CREATE TABLE t(a, b, c)"
    yield f"CREATE INDEX i ON t(a, b, c {maybe(dice, 'DESC')})"
    yield fill(dice, "t", range(3), range(4), [*range(9), *["NULL"] * 4], most=14)
    yield "ANALYZE", None
    for a in range(3):
        rows = f"FROM t WHERE a = {a} AND b IN {tuple(dice.sample(range(4), dice.randint(2, 3)))}"
        yield from (f"SELECT min(c) {rows}", f"SELECT max(c) {rows}")
        order = dice.choice(["c NULLS LAST", "c DESC NULLS FIRST"])
        yield from (f"SELECT c {rows} ORDER BY {order} LIMIT {dice.randint(1, 3)}", f"SELECT b, c {rows} ORDER BY b, {order}")


def window_skipped_rows(dice):
    yield "CREATE TABLE t(a, b)"
    yield fill(dice, "t", range(3), NUMBERS)
    for _ in range(4):
        functions = dice.choices(["count(*)", "sum(b)", "group_concat(b)", "total(a)"], k=dice.randint(1, 3))
        calls = [f"{it} {maybe(dice, f'FILTER (WHERE b > {dice.randrange(4)})')} OVER w" for it in functions]
        # 3.40 ignores the FILTER of min() and max() in such frames.
        calls += dice.sample(["first_value(b) OVER w", "min(b) OVER w", "max(b) OVER w"], dice.randint(0, 1))
        start = dice.randrange(4)
        end = dice.choice([start + dice.randrange(4), start + 1, "UNBOUNDED"])
        frame = f"{dice.choice(['ROWS', 'ROWS', 'ROWS', 'GROUPS'])} BETWEEN {start} FOLLOWING AND {end} FOLLOWING"
        window = f"{maybe(dice, 'PARTITION BY a')} ORDER BY rowid {maybe(dice, 'DESC')} {frame}"
        yield f"SELECT {', '.join(calls)} FROM t WINDOW w AS ({window}) ORDER BY rowid"


def own_children(dice):
    action = dice.choice(["", "", "ON UPDATE CASCADE", "ON UPDATE SET NULL", "DEFERRABLE INITIALLY DEFERRED"])
    yield f"CREATE TABLE t(no INTEGER PRIMARY KEY, mail, payer REFERENCES t {action}) {maybe(dice, 'WITHOUT ROWID')}"
    yield f"CREATE INDEX i ON t({dice.choice(['upper(mail)', 'payer, upper(mail)', 'payer + 0'])}) WHERE payer NOTNULL"
    yield f"INSERT INTO t SELECT i, char(96 + i), (i + 1) / 2 FROM {series(1, 8)}"
    for no in dice.choices(range(1, 9), k=4):
        yield f"UPDATE t SET no = {dice.choice([no, no, no + 10])}, payer = {dice.choice(['payer', no, 1])} WHERE no = {no}"
    yield "SELECT * FROM t ORDER BY no"


def indexed_aggregate(dice):
    yield "CREATE TABLE t(g, h, a COLLATE NOCASE, b)"
    yield fill(dice, "t", range(3), range(2), TEXTS, NUMBERS)
    value = dice.choice(["CAST(b AS INT)", "CAST(b AS TEXT)", "CAST(a AS TEXT)", "+a", "(a || '') COLLATE NOCASE", "b + 1"])
    yield f"CREATE INDEX i ON t(g, {value}, h)"
    for group in "gh":
        calls = f"sum({value} = '2'), sum({value} = 2), sum({value} = 'a'), count(DISTINCT {value}), lower(max({value}))"
        yield f"SELECT {group}, {calls} FROM t INDEXED BY i GROUP BY {group}"


def compound_row_in(dice):
    yield "CREATE TABLE t(a, b)"
    yield fill(dice, "t", NUMBERS, NUMBERS)
    yield f"CREATE INDEX i ON t({dice.choice(['a', 'b', 'b, a'])})", None
    for _ in range(4):
        rows = [f"({dice.randint(1, 5)}, {dice.randint(1, 5)})" for _ in range(3)]
        first = dice.choice(["SELECT a, b FROM t", "SELECT max(a), b FROM t GROUP BY b", f"VALUES {rows[0]}, {rows[1]}"])
        joint = dice.choice(["EXCEPT", "EXCEPT", "INTERSECT", "UNION", "UNION ALL"])
        yield f"SELECT * FROM t WHERE (a, b) IN ({first} {joint} VALUES {rows[2]}) ORDER BY a, b"
    yield f"SELECT * FROM t WHERE (a, b) IN (VALUES {', '.join(rows)}, (CAST(1 AS INT), (SELECT 2))) ORDER BY a, b"


def filtered_distinct(dice):
    yield "CREATE TABLE t(g, a, b)"
    yield f"INSERT INTO t SELECT i % 2, i % {dice.choice([3, 5])}, i FROM {series(1, dice.randint(50, 400))}"
    yield f"CREATE INDEX i ON t({dice.choice(['a, b', 'a, b DESC', 'g, a, b'])})", None
    yield "ANALYZE", None
    for group in ("", "GROUP BY g"):
        condition = f"b {dice.choice('<>=')} {dice.randint(1, 60)}"
        yield f"SELECT {dice.choice(['count', 'sum'])}(DISTINCT a) FILTER (WHERE {condition}) FROM t {group}"


def partial_index_constant(dice):
    kind, value, other = dice.choice([("TEXT", "'x'", "'y'"), ("INT", 1, 2)])
    yield f"CREATE TABLE t(id INTEGER PRIMARY KEY, a {kind}, b) {maybe(dice, 'WITHOUT ROWID')}"
    yield f"INSERT INTO t SELECT i, iif(i % 3, {value}, {other}), i FROM {series(1, dice.randint(2, 20))}"
    yield f"CREATE INDEX i ON t(b) WHERE a = {value}"
    yield "CREATE TABLE log(a)"
    event, write = dice.choice([("UPDATE OF b", "UPDATE t SET b = a"), ("DELETE", "DELETE FROM t")])
    yield f"CREATE TRIGGER r AFTER {event} ON t BEGIN INSERT INTO log VALUES (old.a); UPDATE t SET a = 9 WHERE id > old.id; END"
    yield f"{write} WHERE a = {value} {maybe(dice, 'AND b > 0')} RETURNING id, a, b"
    yield from ("SELECT * FROM t ORDER BY id", "SELECT * FROM log")


def long_sorter_header(dice):
    sums = [f"a + {at}" for at in range(dice.choice([120, 124, 125, 126, 127, 128, 140, 260]))]
    yield "CREATE TABLE t(a, b)"
    yield fill(dice, "t", ["NULL"], dice.choice([[0, 1], [0, 1, 300], [0.5, 1], TEXTS]))
    yield f"CREATE INDEX i ON t({', '.join(sums)}, b)"
    ours = f"SELECT b, count(*), count(coalesce({', '.join(sums)})) FROM t INDEXED BY i WHERE a + 0 ISNULL GROUP BY b"
    yield ours, "SELECT b, count(*), 0 FROM t GROUP BY b"


def mixed_arms(dice):
    yield "CREATE TABLE t(i INT, s TEXT, j INT, g INT)"
    yield fill(dice, "t", NUMBERS, NUMBERS, NUMBERS, range(2))
    for _ in range(5):
        # With other pairs, 3.40 gives the compound's column another affinity.
        first, second = dice.choice([("i", "+i"), ("i", "j"), ("i", "j + 0"), ("s", "+s"), ("s", "j || ''")])
        arms = f"SELECT {first} v, g FROM t {dice.choice(['EXCEPT', 'EXCEPT', 'INTERSECT'])} SELECT {second}, g FROM t"
        value = dice.choice(["{}", "'{}'"]).format(dice.randint(1, 5))
        query = f"SELECT * FROM ({arms} {{}}) WHERE v {dice.choice('=<>')} {value} {maybe(dice, 'AND g = 1')} ORDER BY 1, 2"
        # No version copies a condition below a LIMIT.
        yield query.format(""), query.format("LIMIT 99")


def merged_column_in(dice):
    left, right, values = dice.choice([("TEXT", "INT", NUMBERS), ("TEXT", "REAL", NUMBERS), ("INT", "TEXT", NUMBERS)])
    yield from (f"CREATE TABLE a(k {left})", f"CREATE TABLE b(k {right})", fill(dice, "b", values))
    merged = "a FULL JOIN b USING (k)"
    sources = [merged, f"(SELECT k FROM {merged} LIMIT 99)", f"(SELECT 1) LEFT JOIN (SELECT k FROM {merged} LIMIT 99)"]
    for source in sources:
        items = tuple(dice.sample(range(1, 9), dice.randint(2, 5)))
        # The column has no affinity in 3.40.
        reference = f"SELECT DISTINCT k FROM b WHERE k + 0 IN {items} ORDER BY k"
        yield f"SELECT k FROM {source} GROUP BY k HAVING k IN {items} ORDER BY k", reference
        yield f"SELECT DISTINCT k FROM {source} WHERE k IN {items} ORDER BY k", reference


def strict_negative_zero(dice):
    stored = maybe(dice, ", twice INT AS (n * -2.0) STORED")
    yield f"CREATE TABLE t(n {dice.choice(['INT', 'INTEGER'])}, r REAL {stored}) STRICT"
    yield f"CREATE INDEX i ON t({dice.choice(['n', 'n + 1', 'typeof(n)'])})"
    for value in dice.choices(["-5 * 0.0", "-0.0", "round(-0.2)", "0.0", "-3.0", "0.5", "-1e-300", "'x'", "NULL"], k=5):
        yield dice.choice([f"INSERT INTO t(n, r) VALUES ({value}, 1)", f"UPDATE t SET n = {value}"])
    yield "SELECT * FROM t ORDER BY rowid"


def json_each_input(dice):
    size = dice.choice([2, 20, 200, 3000])
    items = ", ".join(f'"{str(at) * size}"' for at in range(dice.randint(1, 3)))
    form = dice.choice(["jsonb", "json"])
    yield from ("CREATE TABLE a(x)", "CREATE TABLE b(v, p, q, r, s, t)", "CREATE TABLE c AS SELECT 1 UNION SELECT 2")
    yield f"""INSERT INTO b(s) VALUES ({form}('["{"z" * size}"]'))""", None
    function = dice.choice(["json_each", "json_tree"])
    ours = f"""SELECT j.atom, json(j.json) FROM a RIGHT JOIN {function}((SELECT {form}('[{items}]'))) j ON 0
        LEFT JOIN b ON v = j.value AND concat(p, q, r, s, t) RIGHT JOIN c ON 1 ORDER BY 1"""
    yield ours, f"SELECT atom, json(json) FROM {function}('[{items}]'), c ORDER BY 1"
