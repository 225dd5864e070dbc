// The second program of benches/node_driver.py. Prints each call's longest turn of the event loop, in ms:   node pauses.js URI ROWS
import { strictEqual } from "node:assert";
import { setImmediate as turn } from "node:timers/promises";
import { open } from "dqlitepy";
import { drizzle } from "dqlitepy/drizzle";
import { integer, real, sqliteTable, text } from "drizzle-orm/sqlite-core";

const [uri, count] = [process.argv[2], Number(process.argv[3])];
const SQL = "SELECT * FROM t";
const db = await open(uri);
await db.executeMultiple(`CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, amount REAL);
  WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ${count}) INSERT INTO t SELECT i, 'name ' || i, i / 4.0 FROM n`);
const t = sqliteTable("t", { id: integer(), name: text(), amount: real() });

const CALLS = {
  execute: async () => (await db.execute(SQL)).rows.length,
  batch: async () => (await db.batch([SQL]))[0].rows.length,
  drizzle: async () => (await drizzle(db).select().from(t)).length,
  async iterate() {
    let seen = 0;
    for await (const _ of db.iterate(SQL)) seen++;
    return seen;
  },
  async watch() {
    for await (const { rows } of db.watch(SQL)) return rows.length;
  },
};

for (const [name, call] of Object.entries(CALLS)) {
  let [last, longest] = [performance.now(), 0];
  const timer = setInterval(() => {
    longest = Math.max(longest, performance.now() - last);
    last = performance.now();
  }, 1);
  strictEqual(await call(), count);
  await turn();
  clearInterval(timer);
  console.log(name, Math.max(longest, performance.now() - last).toFixed(1));
}
