//! Generates random schemas and statements.

use dqlitepy_random::Random;

pub(super) const TYPES: [&str; 8] = [
    "",
    "INTEGER",
    "INT",
    "TEXT",
    "REAL",
    "DECIMAL(10, 2)",
    "BLOB",
    "DOUBLE PRECISION",
];
pub(super) const DEFAULTS: [&str; 19] = [
    "NULL",
    "7",
    "- 7",
    "+007",
    "1.50",
    "-.5e-1",
    "0x10",
    "'12'",
    "' 3.0 '",
    "'it''s, (ü'",
    "x'00fF'",
    "word",
    "\"inf\"",
    "(-(-3))",
    "-9223372036854775808",
    "9223372036854775808",
    "(CAST('5.5' AS INTEGER))",
    "(CAST(12 AS TEXT))",
    "''",
];
const VALUES: [&str; 11] = [
    "NULL",
    "value % 2",
    "-value * value * value * value * value",
    "value / 2.0",
    "9223372036854775807",
    "9e999",
    "'ü😀' || value",
    "CAST(x'd8d8' AS TEXT)",
    "x''",
    "printf('%.*c', value % 200, 'a')",
    "zeroblob(value % 90)",
];

pub(super) struct Dice(pub(super) Random);

impl Dice {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0.index(end)
    }

    pub(super) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Returns the part of a CREATE TABLE after the name. The columns include k, v and n.
    fn definition(&mut self) -> String {
        let (key, constraint) = self.pick(&[
            ("", ""),
            ("", ", UNIQUE (k)"),
            ("PRIMARY KEY", ""),
            ("PRIMARY KEY DESC", ""),
            ("COLLATE NOCASE CONSTRAINT c PRIMARY KEY", ""),
            ("", ", CHECK (1) PRIMARY KEY ('k' DESC)"),
            ("", ", PRIMARY KEY (n, [K], n)"),
            ("", ", PRIMARY KEY (k COLLATE UINT, k)"),
        ]);
        let key_type = self.pick(&["integer", "\"INTEGER\"", "INT", "TEXT", "REAL", ""]);
        let mut columns = vec![
            format!("`v` {} /* PRIMARY KEY, */", self.pick(&TYPES)),
            "n -- (\n".to_owned(),
        ];
        for column in [
            format!("k {key_type} {key}"),
            self.pick(&[
                "g AS (k + 1)",
                "g REAL GENERATED ALWAYS AS (n) STORED",
                "\"primary\" DEFAULT (1 + 1)",
            ])
            .to_owned(),
        ] {
            columns.insert(self.below(columns.len() + 1), column);
        }
        let has_key = key.contains("KEY") || constraint.contains("KEY");
        let options = if has_key && self.below(5) < 2 {
            "WITHOUT ROWID"
        } else {
            ""
        };
        format!("({}{constraint}) {options}", columns.join(", "))
    }

    fn statement(&mut self, t: &str, page_size: usize) -> String {
        let (k, n) = (self.below(500), 1000 + self.below(9000));
        let insert = |key: &str, value: &str, count: usize| {
            format!("REPLACE INTO {t}(k, v, n) SELECT {key}, {value}, {n} FROM generate_series({k}, {k} + {count})")
        };
        match self.below(32) {
            0..=7 => insert("value - 50", self.pick(&VALUES), self.pick(&[0, 5, 150])),
            8 | 9 => insert(
                self.pick(&["NULL", "'k' || value", "'K' || value"]),
                self.pick(&VALUES),
                40,
            ),
            10..=12 => {
                let size = self.pick(&[page_size / 4, page_size, 3 * page_size]) - self.below(70);
                insert("value", &format!("printf('%.*c', {size} + value % 3, 'b')"), 2)
            }
            // The record keeps its size, so SQLite writes only its last overflow page.
            13..=16 => format!("UPDATE {t} SET v = substr(v, 1, length(v) - 4) || {n} WHERE length(v) > {page_size}"),
            17 | 18 => format!("UPDATE {t} SET n = {n} WHERE k % 50 = {}", k % 50),
            19 => format!("UPDATE OR FAIL {t} SET k = {}", self.pick(&["k + 3", "upper(k)"])),
            20..=22 => format!(
                "DELETE FROM {t} WHERE k + 0 BETWEEN {k} AND {k} + {}",
                self.pick(&[0, 10, 200])
            ),
            23 => format!("DELETE FROM {t}"),
            24 => format!("INSERT INTO words VALUES ('word{k} word{n}')"),
            25 | 26 => format!(
                "ALTER TABLE {t} ADD x {} DEFAULT {}",
                self.pick(&TYPES),
                self.pick(&DEFAULTS)
            ),
            27 => format!("ALTER TABLE {t} {}", self.pick(&["DROP x", "DROP g", "RENAME x TO y"])),
            28 => format!("DROP TABLE IF EXISTS old; ALTER TABLE {t} RENAME TO old"),
            29 => format!("CREATE INDEX i{n} ON {t}(n)"),
            30 => format!("DROP TABLE {t}"),
            _ => format!(
                "CREATE TABLE new{}; REPLACE INTO new(k, v, n) SELECT k, v, n FROM {t}; DROP TABLE {t}; \
                 ALTER TABLE new RENAME TO {t};\nDROP TABLE IF EXISTS new",
                self.definition()
            ),
        }
    }

    /// Returns a script with a transaction, a VACUUM, or both.
    pub(super) fn step(&mut self, page_size: usize) -> String {
        let mut script = "BEGIN; CREATE VIRTUAL TABLE IF NOT EXISTS words USING fts5(text);\n".to_owned();
        for _ in 0..self.below(7) {
            let table = self.pick(&["a", "b", "[c d]"]);
            script += &format!("CREATE TABLE IF NOT EXISTS {table}{};\n", self.definition());
            script += &format!("SAVEPOINT s; {};\n", self.statement(table, page_size));
            script += if self.below(10) == 0 { "ROLLBACK TO s;\n" } else { "" };
        }
        script
            + match self.below(40) {
                0..=2 => "COMMIT; VACUUM;",
                3 => "COMMIT; PRAGMA page_size = 1024; VACUUM;",
                _ => "COMMIT;",
            }
    }
}
