import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import type { Client, Executor } from "dqlitepy";
import { drizzle } from "dqlitepy/drizzle";
import { DqlitepyDialect, runTransaction } from "dqlitepy/kysely";
import { customType, sqliteTable } from "drizzle-orm/sqlite-core";
import { Kysely } from "kysely";
import { column, fresh } from "./support.js";

const COUNT = 60_000;
const NUMBERS = `WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ${COUNT})`;
const ENDLESS = "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n";
const ALL = [...Array(COUNT).keys()];

async function filled(...options: Parameters<typeof fresh>): Promise<Client> {
  const db = await fresh(...options);
  await db.executeMultiple(`CREATE TABLE t (a REAL, b); ${NUMBERS} INSERT INTO t SELECT i, 'some text' FROM n`);
  return db;
}

async function collect<T>(rows: AsyncIterable<{ a: T }>): Promise<T[]> {
  const all = [];
  for await (const { a } of rows) all.push(a);
  return all;
}

test("no call reads a long result in one turn of the event loop", async () => {
  const db = await filled();
  let [streak, longest] = [0, 0];
  const count = <T>(value: T) => {
    longest = Math.max(longest, ++streak);
    return value;
  };
  const t = sqliteTable("t", {
    a: customType<{ data: number }>({ dataType: () => "REAL", fromDriver: (it) => count(Number(it)) })(),
  });
  const [orm, sql] = [drizzle(db, { schema: { t } }), "SELECT * FROM t"];
  const calls: (() => Promise<Record<string, unknown>[] | undefined>)[] = [
    async () => (await db.execute(sql)).rows,
    async () => (await db.batch(["SELECT 1", sql, "SELECT 2"]))[1]?.rows,
    async () => (await db.watch(sql).next()).value?.rows,
    async () => (await collect(db.iterate<{ a: number }>(sql))).map((a) => ({ a })),
    () => orm.select().from(t),
    async () => (await orm.batch([orm.query.t.findMany()]))[0],
  ];
  const { readDoubleLE } = Buffer.prototype;
  Buffer.prototype.readDoubleLE = function (at: number) {
    return count(readDoubleLE.call(this, at));
  };
  const reset = () => {
    streak = 0;
    next = setImmediate(reset);
  };
  let next = setImmediate(reset);
  try {
    for (const call of calls) {
      assert.equal((await call())?.map((row) => row.a).join(), ALL.join(), String(call));
      assert.ok(longest > 0 && longest < COUNT / 3, `${longest} values in one turn: ${call}`);
      longest = 0;
    }
  } finally {
    Buffer.prototype.readDoubleLE = readDoubleLE;
    clearImmediate(next);
  }
  await db.close();
});

/** Waits until the node has an open transaction, or none. */
async function untilOpen(db: Client, isWanted: boolean): Promise<void> {
  const options = { signal: AbortSignal.timeout(60_000) };
  const age = async () => Number(/^\w+oldest_transaction_seconds\S* (\S+)$/m.exec(await db.metrics(options))?.[1]);
  while ((await age()) > 0 !== isWanted) {
    gc?.();
    await setTimeout(20);
  }
}

test("an iterator frees its session at each kind of end, and its loop can call the client", async () => {
  const db = await fresh({ concurrency: 1 });
  await db.execute("CREATE TABLE t (a)");
  for await (const [i] of db.iterate({ sql: ENDLESS, rowMode: "array" })) {
    if (i !== 20_000) continue;
    await db.execute("INSERT INTO t VALUES (?)", await column(db, "SELECT 1"));
    break;
  }
  const controller = new AbortController();
  const aborted = db.iterate(ENDLESS, [], { signal: controller.signal });
  await aborted.next();
  await untilOpen(db, true);
  controller.abort();
  await untilOpen(db, false);
  await assert.rejects(collect(db.iterate(`${NUMBERS} SELECT iif(i < 50000, i, json('x')) AS a FROM n`)), /malformed JSON/);
  await assert.rejects(aborted.next(), { name: "AbortError" });
  await (() => db.iterate(ENDLESS).next())();
  const short = db.iterate("SELECT a FROM t");
  assert.deepEqual((await short.next()).value, { a: 1 });
  await untilOpen(db, false);
  assert.ok((await short.next()).done);

  // A write is committed before its first row.
  const written = db.iterate("INSERT INTO t VALUES (2), (3) RETURNING a");
  assert.deepEqual([(await written.next()).value, await column(db, "SELECT a FROM t")], [{ a: 2 }, [1, 2, 3]]);
  const cut = db.iterate<{ a: number }>(ENDLESS);
  await cut.next();
  await db.close();
  await assert.rejects(collect(cut), { code: "DQLITEPY_MISUSE" });
});

test("iterators do not wait for each other's loops", async () => {
  const db = await fresh({ concurrency: 1 });
  const options = { signal: AbortSignal.timeout(20_000) };
  const nest = async (outer: string) => {
    for await (const _ of db.iterate(outer, [], options)) {
      await db.runTransaction((tx) => tx.execute("SELECT 1"), { mode: "read", ...options });
      return await collect(db.iterate<{ a: number }>("SELECT 7 AS a", [], options));
    }
  };
  assert.deepEqual(await Promise.all([ENDLESS, "SELECT 1", ENDLESS].map(nest)), [[7], [7], [7]]);
});

test("an iterator of a transaction allows other statements, and fails after its end", async () => {
  const db = await filled();
  const copy = async (tx: Executor) => {
    await tx.execute("CREATE TABLE u (a)");
    for await (const { a } of tx.iterate<{ a: number }>("SELECT a FROM t")) {
      if (a % 20_000 === 0) await tx.execute("INSERT INTO u VALUES (?)", [a]);
    }
    const left = tx.iterate<{ a: number }>(ENDLESS);
    await left.next();
    return left;
  };
  await assert.rejects(collect(await db.runTransaction(copy)), /the transaction has ended/);
  assert.deepEqual(await column(db, "SELECT a FROM u"), [0, 20_000, 40_000]);
});

test("Kysely streams, but not while it could keep the write lock for ever", async () => {
  const db = new Kysely<{ t: { a: number } }>({ dialect: new DqlitepyDialect(await filled({ concurrency: 1 })) });
  for await (const _ of db.selectFrom("t").select("a").stream()) break;
  assert.deepEqual(await collect(db.selectFrom("t").select("a").where("a", "<", 10).stream(7)), ALL.slice(0, 10));
  const streamed = (tx: typeof db) => collect(tx.selectFrom("t").select("a").where("a", "<", 2).stream());
  assert.deepEqual(await db.transaction().setAccessMode("read only").execute(streamed), [0, 1]);
  assert.deepEqual(await runTransaction(db, streamed, "read"), [0, 1]);
  await assert.rejects(db.transaction().execute(streamed), /read only/);
  await db.connection().execute(async (bound) => {
    await assert.rejects(runTransaction(bound, streamed), /read only/);
    assert.deepEqual(await streamed(bound), [0, 1]);
  });
});
