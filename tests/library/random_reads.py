"""Generates the databases, changes and queries of both_ways.py. A query may be wrong, but its answer depends only on the data."""

import datetime
from math import inf, nan

NUMBERS = [0, 1, -1, 2, 3, 7, 42, 255, 2**31, 2**53 + 1, 2**63 - 1, -(2**63), 0.0, -0.0, 0.1, 1.5, -2.5, 1e-320, 1e308, inf, -inf]
TEXTS = ["", " ", "a", "A", "a  ", "abc", "ABC", "alpha beta", "äÖ€😀", "12", "1e3", " 7", "%a_", "[a-c]*", "(", "^a.*c$", "4a6b"]
TEXTS += [
    "2024-02-29",
    "2024-02-29 23:59:59.5+01:00",
    "+1 day",
    "%Y %s %f",
    "%d|%.20g|%q",
    '{"a":[1,2.5,null]}',
    "$.a[1]",
    "x" * 5000,
]
BLOBS = [b"", b"\0", b"a", b"\xff\xfe", b"12345678", bytes(range(256))]
ODD_TEXTS = [b"a\0b", b"\0", b"\xff", b"a\xc3", b"\xed\xa0\x80"]
PARAMETERS = [None, True, False, nan, "a\udcff", datetime.date(2024, 2, 29), bytearray(b"ab"), *NUMBERS, *TEXTS, *BLOBS]

TYPES = ["", "INTEGER", "REAL", "TEXT", "BLOB", "NUMERIC", "BOOLEAN", "DATETIME", "DATE", "timestamp", "VARCHAR(3)"]
COLLATIONS = ["BINARY", "NOCASE", "RTRIM"]
COLUMNS = list("abcdefghijk")
ROWS = 24
WORDS = ["alpha", "beta", "gamma", "delta", "Älpha", "running"]
OPERATORS = [
    "+",
    "-",
    "*",
    "/",
    "%",
    "||",
    "&",
    "<<",
    "=",
    "<",
    ">=",
    "IS",
    "IS NOT",
    "AND",
    "OR",
    "LIKE",
    "GLOB",
    "REGEXP",
    "->>",
]
# These depend on chance or on the time.
UNSTABLE = {"random", "randomblob", "current_date", "current_time", "current_timestamp", "fts5_locale"}
UNSTABLE |= {"dqlitepy_leader_age", "dqlitepy_lease_remaining"}
# With fewer arguments, these take the present time.
LEAST_ARGUMENTS = {"date": 1, "time": 1, "datetime": 1, "julianday": 1, "unixepoch": 1, "strftime": 2}
# A node answers in parts of this many bytes.
PART = 64 << 10

# The first three change the answer of a plain query.
PRAGMAS = [
    "case_sensitive_like = ON",
    "reverse_unordered_selects = ON",
    "full_column_names = ON",
    "short_column_names = OFF",
    "automatic_index = OFF",
    "trusted_schema = OFF",
    "query_only = ON",
    "writable_schema = ON",
    "foreign_keys = OFF",
    "temp_store = MEMORY",
    "cache_size = 1",
    "busy_timeout = 20000",
]
TEMPORARY = [
    "CREATE TEMP TABLE item AS SELECT 1 AS id, 'temporary' AS a",
    "CREATE TABLE temp.pair AS SELECT 1 AS k, 2 AS v",
    "CREATE TEMP VIEW seen AS SELECT 'temporary' AS a",
    "ATTACH '' AS other",
]


def literal(dice):
    value = dice.choice([None, *NUMBERS, *TEXTS, *BLOBS, *ODD_TEXTS])
    if isinstance(value, bytes):
        return f"CAST(x'{value.hex()}' AS TEXT)" if value in ODD_TEXTS else f"x'{value.hex()}'"
    if isinstance(value, str):
        return f"'{value}'"
    return "NULL" if value is None else f"({value!r})".replace("inf", "9e999")


def phrase(dice):
    return " ".join(dice.choices(WORDS, k=dice.randint(1, 5)))


def item_table(dice):
    """Each has the same names, but in another order and with other types."""
    columns = zip(dice.sample(COLUMNS, len(COLUMNS)), dice.sample(TYPES, len(TYPES)), strict=True)
    declared = ", ".join(f"{name} {type} COLLATE {dice.choice(COLLATIONS)}" for name, type in columns)
    rows = ", ".join(f"({id}, {', '.join(literal(dice) for _ in COLUMNS)})" for id in range(ROWS))
    return f"""
        CREATE TABLE item(id INTEGER PRIMARY KEY, {declared}, derived AS (trim(a, 'a ') || instr(b, 'b')));
        INSERT INTO item VALUES {rows};
        CREATE INDEX by_column ON item({dice.choice(COLUMNS)} DESC);
        CREATE INDEX by_expression ON item(replace(c, 'a', 'b')) WHERE id > 3;
        CREATE TRIGGER logs AFTER UPDATE ON item BEGIN INSERT INTO log VALUES (old.id, old.a, new.a); END;
    """


def seen_view(dice):
    return f"CREATE VIEW seen AS SELECT id, {dice.choice(COLUMNS)} AS a, {literal(dice)} AS b FROM item;"


def database(dice):
    """Returns a script. All its results have the same schema cookie."""
    tables = [
        item_table(dice),
        "CREATE TABLE log(id, old, new); CREATE TABLE own(id INTEGER PRIMARY KEY, v);",
        "CREATE TABLE pair(k TEXT COLLATE NOCASE PRIMARY KEY, v) WITHOUT ROWID;"
        + "".join(f"REPLACE INTO pair VALUES ('{text}', {literal(dice)});" for text in TEXTS),
        f"CREATE TABLE wide({', '.join(f'c{at} {dice.choice(TYPES)}' for at in range(300))});"
        f"INSERT INTO wide(c0, c150, c299) VALUES ({literal(dice)}, {literal(dice)}, {literal(dice)});",
        "CREATE VIRTUAL TABLE five USING fts5(body, tokenize = porter); CREATE VIRTUAL TABLE four USING fts4(body);"
        "CREATE VIRTUAL TABLE terms USING fts5vocab(five, row);"
        + "".join(f"INSERT INTO {table} VALUES ('{phrase(dice)}');" for table in ("five", "four") * 6),
        "CREATE VIRTUAL TABLE box USING rtree(id, low, high);"
        + "".join(f"INSERT INTO box VALUES ({id}, {dice.random()}, {1 + dice.random()});" for id in range(12)),
    ]
    dice.shuffle(tables)
    return f"""
        BEGIN; {"".join(tables)} {seen_view(dice)}
        CREATE VIEW last_id AS SELECT last_insert_rowid() AS n;
        CREATE VIEW changed AS SELECT changes() AS n;
        CREATE VIEW all_changed AS SELECT total_changes() AS n;
        CREATE VIEW settings AS SELECT * FROM pragma_foreign_keys, pragma_query_only;
        CREATE VIEW found AS SELECT highlight(five, 0, '[', ']') AS body FROM five('alpha');
        CREATE VIEW searched AS SELECT a REGEXP 'a' FROM item;
        COMMIT;
    """


def change_of_rows(dice):
    id = dice.randrange(ROWS)
    return dice.choice(
        [
            f"UPDATE item SET a = {literal(dice)}, {dice.choice(COLUMNS[1:])} = {literal(dice)} WHERE id % 5 = {id % 5}",
            f"DELETE FROM item WHERE id = {id}; REPLACE INTO item(id, b) VALUES ({dice.randrange(ROWS)}, {literal(dice)})",
            f"REPLACE INTO pair VALUES ('{dice.choice(TEXTS)}', {literal(dice)}); DELETE FROM log WHERE rowid % 2",
            f"REPLACE INTO five(rowid, body) VALUES ({id}, '{phrase(dice)}'); INSERT INTO four VALUES ('{phrase(dice)}')",
            f"INSERT INTO five(five, rank) VALUES ('rank', 'bm25({id}.0)'); INSERT INTO five(five) VALUES ('optimize')",
            f"REPLACE INTO box VALUES ({id}, {dice.random()}, {1 + dice.random()})",
        ]
    )


def change_of_schema(dice):
    first, second = dice.sample(COLUMNS[3:], 2)
    swap = [f"ALTER TABLE item RENAME {old} TO {new};" for old, new in ((first, "z"), (second, first), ("z", second))]
    return dice.choice(
        [
            f"BEGIN; DROP TABLE item; {item_table(dice)} COMMIT",
            f"DROP VIEW seen; {seen_view(dice)}",
            f"BEGIN; DROP VIEW searched; {''.join(swap)} CREATE VIEW searched AS SELECT a REGEXP 'a' FROM item; COMMIT",
            f"DROP TABLE IF EXISTS rare; CREATE TABLE rare AS SELECT {first}, {second} FROM item",
            "DROP TABLE IF EXISTS rare",
            # The plans decide the order of rows.
            "ANALYZE",
            f"DROP INDEX by_column; CREATE INDEX by_column ON item({first}, {second})",
            "VACUUM",
        ]
    )


# Each row of `spread` has a page of its own.
RACE_TABLES = """
    BEGIN; DROP TABLE IF EXISTS spread; DROP TABLE IF EXISTS steps;
    CREATE TABLE spread AS SELECT 0 AS balance, 0 AS moves, zeroblob(3000) AS filler FROM json_each('[1, 2, 3, 4, 5, 6]');
    CREATE TABLE steps(filler); COMMIT
"""
RACE_TOTALS = "SELECT sum(balance), sum(moves), (SELECT count(*) FROM steps) FROM spread"


def race_step(dice):
    if dice.random() < 0.05:
        return "VACUUM"
    rows = zip("+-", dice.sample(range(1, 7), 2), strict=True)
    moves = "".join(f"UPDATE spread SET balance = balance {sign} 1, moves = moves + 1 WHERE rowid = {id};" for sign, id in rows)
    return f"BEGIN IMMEDIATE; {moves} INSERT INTO steps VALUES (zeroblob({dice.randrange(2000)})); COMMIT"


class Query:
    """A text with parameters in one of their forms. `values` chooses new ones for each run."""

    FAMILIES = ("rows", "expressions", "functions", "groups", "views", "searches", "json", "sizes", "connection", "oddities")

    def __init__(self, dice, functions):
        self.dice, self.functions = dice, functions
        self.form, self.choices = dice.choice(["?", "?", "?{}", ":p{}", "@p{}", "$p{}"]), []
        self.family = dice.choices(self.FAMILIES, [3, 4, 6, 2, 1, 2, 1, 1, 1, 2])[0]
        self.sql = getattr(self, f"of_{self.family}")()

    def values(self, dice):
        values = [dice.choice(choices) for choices in self.choices]
        return values if self.form.startswith("?") else {f"p{at}": value for at, value in enumerate(values, 1)}

    def parameter(self, choices=PARAMETERS):
        self.choices.append(choices)
        return self.form.format(len(self.choices))

    def one_of(self, *texts):
        """Fills in only the chosen text, so that the others add no parameters."""
        fields = {
            "any": self.parameter,
            "id": lambda: self.parameter(range(ROWS)),
            "word": lambda: self.parameter([*WORDS, "al*", "alpha OR beta", '"', "run"]),
            "column": lambda: self.dice.choice(COLUMNS),
            "value": self.operand,
            "expression": self.expression,
            "collation": lambda: self.dice.choice(COLLATIONS),
        }
        parts = self.dice.choice(texts).split("~")
        return "".join(fields[part]() if at % 2 else part for at, part in enumerate(parts))

    def operand(self):
        return literal(self.dice) if self.dice.random() < 0.3 else self.one_of("~column~", "~column~", "~any~")

    def expression(self):
        if self.dice.random() < 0.4:
            return self.operand()
        return self.one_of(
            *(f"(~value~ {operator} ~expression~)" for operator in OPERATORS),
            *(f"CAST(~expression~ AS {type})" for type in TYPES[1:6]),
            "(~value~ COLLATE ~collation~ <= ~value~)",
            "(~value~ IN (~value~, ~expression~))",
            "(~value~ IN (SELECT v FROM pair))",
            "CASE WHEN ~expression~ THEN ~value~ ELSE ~value~ END",
            "(SELECT v FROM pair WHERE k = ~value~)",
        )

    def of_rows(self):
        return self.one_of(
            "SELECT * FROM item WHERE id = ~id~",
            "SELECT ~column~, item.~column~, rowid, derived FROM main.item WHERE id < ~id~",
            'SELECT ~column~ AS "x [timestamp]", ~column~ AS "", ~any~ FROM item WHERE ~column~ > ~any~',
            "SELECT id, ~column~ FROM item WHERE ~column~ LIKE 'a%' ORDER BY 2 COLLATE ~collation~ DESC LIMIT ~id~",
            "SELECT id FROM item WHERE id > 3 AND replace(c, 'a', 'b') = ~any~",
            "SELECT x.id, y.id FROM item x JOIN item y ON x.~column~ = y.~column~",
            "SELECT id, pair.* FROM item LEFT JOIN pair ON k = ~column~ WHERE id > ~id~",
            "SELECT ~column~ FROM item WHERE id < 4 UNION SELECT ~column~ FROM item WHERE id > 20",
            "SELECT * FROM pair WHERE k >= ~any~ LIMIT 3",
            "SELECT * FROM log ORDER BY rowid DESC LIMIT 3",
            "SELECT * FROM rare LIMIT 3",
            "SELECT * FROM wide",
        )

    def of_expressions(self):
        return self.one_of(
            "SELECT ~expression~, ~expression~ FROM item WHERE id = ~id~",
            "SELECT id, ~expression~ AS x FROM item WHERE ~expression~ LIMIT 6",
            "SELECT ~any~, typeof(~any~), quote(~any~)",
            "SELECT 1.0 / 3 + id, 0.1 * ~value~, CAST(id / 7.0 AS TEXT), 9007199254740993 * 1.0 FROM item LIMIT 5",
            "SELECT ~column~ REGEXP '(?i)^a', ~column~ LIKE 'A%', 'abc' REGEXP ~any~ FROM item",
        )

    def of_functions(self):
        added = [function for function in self.functions if not function[3]]
        name, count, kind, _ = self.dice.choice(added if self.dice.random() < 0.3 else self.functions)
        count = count if count >= 0 else self.dice.randint(LEAST_ARGUMENTS.get(name, 0), 4)
        window = " OVER (ORDER BY id)" if kind == "w" and self.dice.random() < 0.6 else ""
        return self.one_of(f'SELECT "{name}"({", ".join(["~value~"] * count)}){window} FROM item WHERE id % 8 = ~id~ % 8')

    def of_groups(self):
        return self.one_of(
            "SELECT ~column~, count(*), total(~column~), max(~column~) FROM item GROUP BY 1",
            "SELECT DISTINCT ~column~ COLLATE ~collation~ FROM item ORDER BY 1",
            "SELECT sum(~column~), avg(~column~), min(~expression~) FROM item",
            "SELECT id, rank() OVER w, lag(~column~) OVER w FROM item WINDOW w AS (ORDER BY ~column~, id)",
            "WITH m AS MATERIALIZED (SELECT ~column~ AS x FROM item) SELECT count(*) FROM m, m AS n WHERE m.x = n.x",
        )

    def of_views(self):
        return self.one_of("SELECT * FROM seen WHERE id < ~id~", "SELECT rowid, a FROM seen LIMIT 2", "SELECT * FROM searched")

    def of_searches(self):
        return self.one_of(
            "SELECT rowid, rank, snippet(five, 0, '[', ']', '', 2) FROM five WHERE five MATCH ~word~ ORDER BY rank",
            "SELECT docid, offsets(four), matchinfo(four) FROM four WHERE body MATCH ~word~",
            "SELECT optimize(four) FROM four LIMIT 1",
            "SELECT * FROM found",
            "SELECT * FROM terms",
            "SELECT * FROM five_config",
            "SELECT * FROM box WHERE low < ~id~ / 24.0",
            "SELECT rtreecheck('box')",
        )

    def of_json(self):
        return self.one_of(
            "SELECT json_object('k', ~value~, 'l', json_array(id, (SELECT json_array(1)))) FROM item WHERE id = ~id~",
            "SELECT key, value, type, fullkey FROM json_tree(json_array(~any~, json('[1.5, {\"a\": null}]')))",
            "SELECT id, ~column~ FROM item WHERE id IN (SELECT value FROM json_each(json_array(~id~, ~id~)))",
        )

    def of_sizes(self):
        count = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {}) SELECT {} FROM n"
        near = range(PART - 160, PART + 32)
        match self.dice.randrange(6):
            case 0:
                return f"SELECT zeroblob({self.parameter(near)}) AS b"
            case 1:
                return f"SELECT printf('%.*c', {self.parameter(near)} / 2, 'x') AS t FROM item LIMIT 2"
            case 2:  # a row takes 16 bytes, and the last may fail
                last = self.parameter(range(PART // 16 - 12, PART // 16 + 4))
                return count.format(last, self.dice.choice(["i", f"iif(i = {PART // 16 - 4}, abs(-1 << 63), i)"]))
            case 3:
                return count.format(self.parameter([10, 3000, 60_000]), "sum(i)")
            case 4:
                return f"SELECT length(hex(zeroblob({self.parameter([1, 20_000, 5 << 20, 2**31])})))"
        return f"SELECT id FROM item WHERE a LIKE {self.parameter(['%' + 'x' * length for length in (62, 64, 4000, 50_000)])}"

    def of_connection(self):
        return self.one_of(
            "SELECT last_insert_rowid(), changes(), total_changes()",
            *(f"SELECT * FROM {view}" for view in ("last_id", "changed", "all_changed", "settings")),
            "SELECT name, type FROM pragma_table_xinfo('item')",
            "SELECT * FROM pragma_schema_version, pragma_page_count, pragma_encoding, pragma_journal_mode",
            "SELECT name, rootpage FROM sqlite_schema",
            "SELECT name FROM temp.sqlite_schema",
            "SELECT name FROM other.sqlite_schema",
            "SELECT name, pageno, ncell FROM dbstat WHERE name = 'pair'",
        )

    def of_oddities(self):
        depth = self.dice.choice([5, 90, 900, 1100])
        return self.one_of(
            "VALUES (~any~, 1), (2, ~any~)",
            "/* first */ select\n~column~ -- second\n from item limit 1; -- third",
            "SELECT 1; SELECT 2",
            'SELECT "no column", ~column~ FROM item LIMIT 1',
            "SELECT * FROM item WHERE 0",
            "SELECT missing FROM item",
            "SELECT * FROM sqlite_dbpage",
            "SELECT fts3_tokenizer('simple')",
            "SELECT FROM",
            "SELECT 1 LIMIT ~any~",
            "SELECT id, abs(-9223372036854775807 - (id = ~id~)) FROM item",
            "SELECT 1 AS 'ä😀', 2 AS a, 3 AS a",
            "SELECT id" + " + 1" * depth + " FROM item LIMIT 1",
            "SELECT * FROM " + "(SELECT * FROM " * (depth // 5) + "pair" + ")" * (depth // 5) + " LIMIT 1",
            "SELECT " + ", ".join(["~id~"] * (2 * depth)),
        )
