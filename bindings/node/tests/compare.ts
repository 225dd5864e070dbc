// Runs random statements here and in better-sqlite3, and prints the errors' codes:   node compare.js BETTER_SQLITE3 SEED STEPS

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { createRequire } from "node:module";
import type { InArgs, Transaction, Value } from "dqlitepy";
import { fresh } from "./support.js";

const [path = "", seed, steps] = process.argv.slice(2);
const theirs = createRequire(import.meta.url)(path)(":memory:").defaultSafeIntegers();
const ours = await fresh({ intMode: "bigint" });

let draws = 0;
const bytes = () => createHash("sha256").update(`${seed} ${draws++}`).digest();
const below = (limit: number) => bytes().readUInt32LE() % limit;
const pick = <T>(...choices: T[]) => choices[below(choices.length)] as T;
const key = () => below(12);

const value = (): Value =>
  pick<() => Value>(
    () => null,
    key,
    () => Number(bytes().readBigInt64LE() >> BigInt(below(64))),
    () => bytes().readBigInt64LE() >> BigInt(below(64)),
    () => pick(2n ** 63n - 1n, -(2n ** 63n), 2n ** 53n + 1n),
    () => pick(0.5, -1.25, 1e300, 5e-324, Number.POSITIVE_INFINITY, Number.NEGATIVE_INFINITY),
    () => pick("", "7", "1.5", "größe'?", "😀", "\ufeffa", "2024-02-29 12:00:00", "ä".repeat(below(3000))),
    () => bytes().subarray(below(33)),
  )();

// The columns with a time or a boolean have types of their own in answers. Versions of SQLite print floats differently.
const SCHEMA = `CREATE TABLE t (id INTEGER PRIMARY KEY, a, i INTEGER, r REAL, d DATETIME, b BOOLEAN, u UNIQUE CHECK (u IS NOT 3));
  CREATE TABLE s (t INTEGER NOT NULL REFERENCES t, n INTEGER) STRICT`;

const statement = () =>
  pick<() => [string, InArgs]>(
    () => ["INSERT INTO t VALUES (?, ?, ?, ?, ?, ?, ?)", [key(), value(), value(), value(), value(), value(), key()]],
    () => ["INSERT INTO t (id, a) VALUES (:id, @a) RETURNING *", { id: pick<Value>(key(), "x"), a: value() }],
    () => ["INSERT OR IGNORE INTO t (id, d) VALUES (?, ?)", [key(), value()]],
    () => ["INSERT INTO t (id, a) VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET a = excluded.a", [key(), value()]],
    () => ["INSERT INTO s VALUES (?, ?)", [pick(key(), null), value()]],
    () => ["UPDATE t SET a = $v, d = $v, b = $v WHERE id > $id", { id: key(), v: value() }],
    () => [`DELETE FROM ${pick("t", "s")} WHERE rowid % 4 = ?`, [below(4)]],
    () => ["SELECT * FROM t WHERE id >= ? ORDER BY id", [key()]],
    () => ["SELECT :v AS v, typeof(:v), :v + 1, 1 AS twice, 2 AS twice", { v: value() }],
    () => [pick("SELEC", "SELECT * FROM missing", "SELECT abs(-9223372036854775807 - 1)"), []],
  )();

function expected(sql: string, args: InArgs) {
  // better-sqlite3 would bind a whole number as a float.
  const exact = (it: unknown) => (Number.isSafeInteger(it) ? BigInt(it as number) : it);
  const given = Array.isArray(args) ? args.map(exact) : Object.fromEntries(Object.entries(args).map(([k, v]) => [k, exact(v)]));
  const prepared = theirs.prepare(sql);
  if (prepared.reader) return { rows: prepared.all(given) };
  const size = () => theirs.prepare("SELECT (SELECT count(*) FROM t) + (SELECT count(*) FROM s)").pluck().get();
  const before = size();
  const { changes, lastInsertRowid } = prepared.run(given);
  return { rowsAffected: changes, lastInsertRowid: size() > before ? lastInsertRowid : undefined };
}

const codes = new Set<string>();
async function outcome(run: () => unknown): Promise<unknown> {
  try {
    return await run();
  } catch (error) {
    const { code, message } = error as { code: string; message: string };
    codes.add(code);
    return { code, message };
  }
}

theirs.exec(SCHEMA);
await ours.executeMultiple(SCHEMA);
let tx: Transaction | undefined;
for (let step = 0; step < Number(steps); step++) {
  if (below(15) === 0) {
    const end = pick("commit", "rollback") as "commit" | "rollback";
    theirs.exec(tx ? end : "BEGIN");
    tx = tx ? ((await tx[end]()) as undefined) : await ours.transaction();
  }
  const [sql, args] = statement();
  const found = await outcome(async () => {
    const { columns, rows, rowsAffected, lastInsertRowid } = await (tx ?? ours).execute(sql, args);
    return columns.length > 0 ? { rows } : { rowsAffected, lastInsertRowid };
  });
  assert.deepEqual({ seed, step, sql, found }, { seed, step, sql, found: await outcome(() => expected(sql, args)) });
}
console.log(...codes);
