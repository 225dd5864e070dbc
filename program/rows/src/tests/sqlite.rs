//! Changes and reads a database file with the program `sqlite3`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{self, Command};
use std::{env, fs};

use crate::{Encoding, Value};

/// The names of a table's columns, and its rows.
pub(super) type Content = (Vec<String>, Vec<Vec<Value>>);

pub(super) struct Sqlite(PathBuf);

impl Sqlite {
    pub(super) fn new(name: &str) -> Self {
        let folder = env::temp_dir().join(format!("dqlitepy-rows-{}-{name}", process::id()));
        fs::create_dir(&folder).unwrap();
        Self(folder)
    }

    /// Runs a script and returns its output. A statement that fails ends only its line.
    pub(super) fn run(&self, script: &str) -> String {
        fs::write(self.0.join("script"), format!("PRAGMA synchronous = 0;\n{script}\n")).unwrap();
        let mut command = Command::new("sqlite3");
        command
            .args(["-init", "/dev/null", "-batch", "db"])
            .current_dir(&self.0);
        let output = command.stdin(fs::File::open(self.0.join("script")).unwrap()).output();
        let output = output.expect("the program sqlite3, which scripts/setup installs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!errors.contains("syntax error"), "{errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        fs::read(self.0.join("db")).unwrap()
    }

    /// Returns what SELECT finds in each table.
    pub(super) fn select_all(&self, encoding: Encoding) -> BTreeMap<String, Content> {
        let mut tables = BTreeMap::<String, Content>::new();
        let columns = "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_xinfo(t.name) c \
                       WHERE t.type = 'table' AND rootpage AND hidden != 2;";
        for (table, column) in self.run(columns).lines().filter_map(|line| line.split_once('|')) {
            tables.entry(table.to_owned()).or_default().0.push(column.to_owned());
        }
        let field = |name: &String| {
            format!(
                ", typeof([{name}]), CASE typeof([{name}]) WHEN 'integer' THEN [{name}] \
                                             WHEN 'real' THEN hex(ieee754_to_blob([{name}])) ELSE hex([{name}]) END"
            )
        };
        let queries = tables.iter().map(|(table, (columns, _))| {
            format!(
                "SELECT '{table}' {} FROM [{table}] NOT INDEXED;",
                columns.iter().map(field).collect::<String>()
            )
        });
        for line in self.run(&queries.collect::<Vec<_>>().join("\n")).lines() {
            let fields: Vec<&str> = line.split('|').collect();
            let row = fields[1..].chunks(2).map(|field| value(field[0], field[1], encoding));
            tables.get_mut(fields[0]).unwrap().1.push(row.collect());
        }
        tables
    }
}

fn value(kind: &str, text: &str, encoding: Encoding) -> Value {
    let bytes = || {
        (0..text.len() / 2)
            .map(|at| u8::from_str_radix(&text[2 * at..][..2], 16).unwrap())
            .collect::<Vec<_>>()
    };
    match kind {
        "integer" => Value::Integer(text.parse().unwrap()),
        "real" => Value::Real(f64::from_bits(u64::from_str_radix(text, 16).unwrap())),
        "text" => encoding.decode(&bytes()),
        "blob" => Value::Blob(bytes()),
        _ => Value::Null,
    }
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
