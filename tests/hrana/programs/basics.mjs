// Values, batches, transactions and a migration with @libsql/client.
import assert from "node:assert/strict";
import { createClient } from "@libsql/client";

const db = createClient({ url: process.env.URL, authToken: process.env.TOKEN, intMode: "bigint" });
const column = async (sql, on = db) => (await on.execute(sql)).rows.map((row) => row[0]);
const add = (id) => ({ sql: "INSERT INTO parent(id) VALUES (?)", args: [id] });

async function values() {
  const bytes = Uint8Array.from({ length: 256 }, (_, byte) => byte).buffer;
  const all = [null, 2n ** 63n - 1n, -(2n ** 63n), 0.1 + 0.2, 5e-324, Number.MAX_VALUE, "", "ü\"\\\n😀", bytes, new ArrayBuffer(0)];
  await db.execute("CREATE TABLE sample(value)");
  for (const [index, value] of all.entries()) {
    const { rowsAffected, lastInsertRowid } = await db.execute("INSERT INTO sample VALUES (:value)", { value });
    assert.deepEqual([rowsAffected, lastInsertRowid], [1, BigInt(index + 1)]);
  }
  assert.deepEqual(await column("SELECT value FROM sample"), all);
  assert.deepEqual(await column("VALUES (9e999), (-9e999)"), [Infinity, -Infinity]);

  await db.execute("CREATE TABLE typed(day DATETIME, flag BOOLEAN)");
  assert.equal((await db.execute("INSERT INTO typed VALUES (5, 2), ('today', NULL) RETURNING day")).rowsAffected, 2);
  const { columns, columnTypes, rows } = await db.execute("SELECT * FROM typed");
  assert.deepEqual([columns, columnTypes], [["day", "flag"], ["DATETIME", "BOOLEAN"]]);
  assert.deepEqual(rows, [{ day: 5n, flag: 2n }, { day: "today", flag: null }]);
}

async function batches() {
  await db.executeMultiple("CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(id REFERENCES parent ON DELETE CASCADE)");
  const results = await db.batch([add(1), add(2), "SELECT count(*) AS count FROM parent"], "write");
  assert.equal(results[2].rows[0].count, 2n);
  await assert.rejects(db.batch([add(3), add(1), add(4)], "write"), { code: "SQLITE_CONSTRAINT", statementIndex: 1 });
  await assert.rejects(db.batch([add(3)], "read"), { code: "SQLITE_READONLY" });
  assert.deepEqual((await db.batch(["SELECT id FROM parent"], "read"))[0].rows, [{ id: 1n }, { id: 2n }]);
}

async function transactions() {
  // The client closes its stream after these calls.
  await assert.rejects(db.execute("BEGIN"), { code: "SQLITE_MISUSE" });
  await assert.rejects(db.executeMultiple("BEGIN; INSERT INTO parent VALUES (9)"), { code: "SQLITE_MISUSE" });
  for (const end of ["rollback", "close", "commit"]) {
    const transaction = await db.transaction("write");
    await transaction.execute(add(3));
    await assert.rejects(transaction.execute(add(1)), { code: "SQLITE_CONSTRAINT" });
    assert.deepEqual(await column("SELECT id FROM parent", transaction), [1n, 2n, 3n]);
    assert.deepEqual(await column("SELECT id FROM parent"), [1n, 2n]);
    await transaction[end]();
  }
  // The client does not notice that SQLite has ended this transaction.
  const ended = await db.transaction("write");
  await ended.execute(add(4));
  await assert.rejects(ended.execute("INSERT OR ROLLBACK INTO parent VALUES (1)"), { code: "SQLITE_CONSTRAINT" });
  await assert.rejects(ended.execute(add(5)), { code: "DQLITEPY_TRANSACTION_LOST" });
  await ended.rollback();
  assert.deepEqual(await column("SELECT id FROM parent"), [1n, 2n, 3n]);
}

async function migration() {
  await db.execute("INSERT INTO child VALUES (1)");
  await assert.rejects(db.execute("PRAGMA foreign_keys = OFF"), { code: "SQLITE_MISUSE" });
  await db.migrate([
    "CREATE TABLE new(id INTEGER PRIMARY KEY, name DEFAULT 'kept')",
    "INSERT INTO new(id) SELECT id FROM parent",
    "DROP TABLE parent",
    "ALTER TABLE new RENAME TO parent",
  ]);
  assert.deepEqual(await column("SELECT name FROM child JOIN parent USING (id)"), ["kept"]);
  await assert.rejects(db.execute("INSERT INTO child VALUES (9)"), { code: "SQLITE_CONSTRAINT" });
}

for (const check of [values, batches, transactions, migration]) await check();
await assert.rejects(createClient({ url: process.env.URL }).execute("SELECT 1"), { code: "UNAUTHORIZED" });
