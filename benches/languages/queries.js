// The Node.js program of benches/node_driver.py:   node queries.js dqlitepy URI   or   node queries.js BETTER_SQLITE3 ADDON
import { strictEqual } from "node:assert";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const [driver, argument] = process.argv.slice(2);
const FILL = `CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, amount REAL);
  WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) INSERT INTO t SELECT i, 'name ' || i, i / 4.0 FROM n`;
const QUERIES = { key: ["SELECT * FROM t WHERE id = ?", 1], rows: ["SELECT * FROM t WHERE id <= ? + 1000", 1000] };

let prepare;
if (driver === "dqlitepy") {
  const db = await (await import("dqlitepy")).open(argument);
  await db.executeMultiple(FILL);
  prepare = (sql) => async (key) => (await db.execute(sql, [key])).rows;
} else {
  const db = createRequire(import.meta.url)(driver)("plain.db", { nativeBinding: argument });
  db.exec(`PRAGMA journal_mode = WAL; ${FILL}`);
  prepare = (sql) => {
    const statement = db.prepare(sql);
    return (key) => statement.all(key);
  };
}

for await (const line of createInterface({ input: process.stdin })) {
  const [count, name] = line.split(" ");
  const [sql, rows] = QUERIES[name];
  const query = prepare(sql);
  for (let left = Number(count); left > 0; left--) strictEqual((await query(1 + (left % 1000))).length, rows);
  console.log();
}
