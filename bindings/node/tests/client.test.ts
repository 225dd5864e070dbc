import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { existsSync, mkdirSync, readdirSync, readlinkSync } from "node:fs";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { type Client, type Executor, open, shutdown } from "dqlitepy";
import { column, fresh } from "./support.js";

const ENDLESS = "WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n";
const MISUSE = { name: "DatabaseError", code: "DQLITEPY_MISUSE" };
const insert = (db: Executor, value: number) => db.execute("INSERT INTO t VALUES (?)", [value]);
const stored = (db: Executor) => column(db, "SELECT a FROM t ORDER BY a");

async function withTable(...options: Parameters<typeof fresh>): Promise<Client> {
  const db = await fresh(...options);
  await db.execute("CREATE TABLE t (a UNIQUE)");
  return db;
}

test("integers never round", async () => {
  const db = await withTable();
  const edges = [0, -1, 2 ** 32, -(2 ** 32) - 1, 2 ** 53 - 1, 1 - 2 ** 53, 2n ** 53n, -(2n ** 53n), 2n ** 53n + 1n, -(2n ** 63n)];
  assert.deepEqual((await db.execute({ sql: `SELECT ${edges.map(() => "?")}`, args: edges, rowMode: "array" })).rows, [edges]);
  assert.deepEqual((await db.execute("SELECT 9007199254740994 + ? AS a", [1])).rows, [{ a: 9007199254740995n }]);
  assert.equal((await db.execute("INSERT INTO t (rowid) VALUES (?)", [2n ** 63n - 1n])).lastInsertRowid, 2n ** 63n - 1n);
  assert.deepEqual(await column(await fresh({ intMode: "bigint" }), "SELECT 1, 1.0"), [1n, 1]);
});

test("wrong values and options are refused before anything runs", async () => {
  const db = await withTable();
  const sql = "INSERT INTO t VALUES (?)";
  const { signal } = new AbortController();
  const calls = [
    ...[undefined, Number.NaN, 2n ** 63n, new Date(), {}, [1], Promise.resolve(1)].map(
      (it) => () => db.execute(sql, [it as never]),
    ),
    ...["1", Buffer.from("1"), null, new Map()].map((it) => () => db.execute(sql, it as never)),
    () => db.execute(sql, [1], signal as never),
    () => db.execute({ sql }, [1] as never),
    () => db.execute({ sql, params: [1] } as never),
    () => db.batch([[sql, [1]]], "writ" as never),
    () => db.batch(sql as never),
    () => db.transaction((() => {}) as never),
    () => fresh({ intmode: "bigint" } as never),
    () => fresh({ concurrency: 0 }),
    () => fresh({ pragmas: { "a; b": 1 } }),
    () => open("a.db\0"),
  ];
  for (const call of calls) await assert.rejects(call, (it) => it instanceof TypeError || it instanceof RangeError, String(call));
  for (const args of [[], [1, 2]]) await assert.rejects(db.execute(sql, args), { name: "DatabaseError" });
  await assert.rejects(db.execute("INSERT INTO t VALUES (1); SELECT 1"), /one statement/);
  await assert.rejects(open("file:a.db?dri=data"), { code: "DQLITEPY_INVALID", message: /dri/ });
  assert.deepEqual(await stored(db), []);
});

test("rows are plain, whatever their names, and values are copied at the call", async () => {
  const db = await fresh();
  assert.deepEqual((await db.execute("SELECT 1 AS __proto__")).rows, [JSON.parse('{"__proto__": 1}')]);
  const names = Array.from({ length: 900 }, (_, at) => `${["a", "ä", "Ã¤"][at % 3]}${Math.floor(at / 3)}`);
  assert.deepEqual((await db.execute(`SELECT ${names.map((it) => `0 AS "${it}"`)}`)).columns, names);
  const bytes = Buffer.from([1, 2, 3]);
  const result = db.execute("SELECT :a AS a, @b AS b, $c AS c", { a: bytes.subarray(1), b: true, c: new ArrayBuffer(1) });
  bytes.fill(0);
  assert.deepEqual((await result).rows, [{ a: Buffer.from([2, 3]), b: 1, c: Buffer.alloc(1) }]);
  await assert.rejects(db.execute("SELECT $2, $1", [1, 2]), { code: "DQLITEPY_INVALID", message: /Write \?2 and \?1/ });
  assert.deepEqual((await db.execute("SELECT $2 AS a, $1 AS b", { 1: 1, 2: 2 })).rows, [{ a: 2, b: 1 }]);
  const long = await column(db, "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 50000) SELECT i FROM n");
  assert.deepEqual(long, [...Array(50000).keys()]);
});

test("no state stays in a session, and each has the PRAGMAs", async () => {
  const db = await withTable({ pragmas: { recursive_triggers: true, cache_size: -77 } });
  const leaks = ["BEGIN", "PRAGMA foreign_keys = OFF", "CREATE TEMP TABLE u (a)", "SELECT last_insert_rowid()"];
  await assert.rejects(db.execute("SAVEPOINT s"), MISUSE);
  for (const sql of leaks) {
    for (const call of [() => db.execute(sql), () => db.executeMultiple(sql)])
      await assert.rejects(call, { name: "DatabaseError" }, sql);
  }
  await assert.rejects(
    db.runTransaction((tx) => tx.execute("CREATE TEMP TABLE u (a)")),
    MISUSE,
  );
  await db.runTransaction((tx) => tx.execute("CREATE TEMP TABLE u (a)"), "migration");
  await assert.rejects(
    db.runTransaction((tx) => tx.execute("SELECT * FROM u")),
    /no such table/,
  );
  const read = async (it: Executor) => [
    ...(await column(it, "PRAGMA recursive_triggers")),
    ...(await column(it, "PRAGMA cache_size")),
  ];
  assert.deepEqual(await Promise.all([read(db), read(db), db.runTransaction(read)]), Array(3).fill([1, -77]));
  await assert.rejects((await fresh({ pragmas: { foreign_key: 1 } })).execute("SELECT 1"), /no PRAGMA foreign_key/);
});

test("short reads return without a turn of the event loop, and a loop of them lets timers run", async () => {
  const db = await withTable();
  await insert(db, 0);
  const read = async () => (await db.execute("SELECT a FROM t WHERE rowid = ?", [1])).rows[0]?.a;
  for (const value of [1, 2]) {
    await db.execute("UPDATE t SET a = ?", [value]);
    for (let [left, hasWaited] = [100_000, true]; hasWaited; left--) {
      const turn = { hasPassed: false };
      setImmediate().then(() => Object.assign(turn, { hasPassed: true }));
      assert.deepEqual([await read(), left > 0], [value, true]);
      hasWaited = turn.hasPassed;
    }
  }
  let [streak, longest] = [0, 0];
  const timer = setInterval(() => (streak = 0), 1);
  for (let left = 200; left > 0; left--) {
    await read();
    longest = Math.max(longest, ++streak);
    // A millisecond of the program's own work.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1);
  }
  clearInterval(timer);
  assert.ok(longest <= 6, `${longest} reads between two timers`);
});

test("a batch and a script apply all or nothing", async () => {
  const db = await withTable();
  const one = "INSERT INTO t VALUES (1)";
  await assert.rejects(db.batch([one, one]), { code: "SQLITE_CONSTRAINT_UNIQUE", libraryCode: 1019, statementIndex: 1 });
  await assert.rejects(db.executeMultiple(`${one}; ${one}`), /UNIQUE/);
  await assert.rejects(db.batch([one], "read"), { code: "SQLITE_READONLY" });
  assert.deepEqual(await db.batch([]), []);
  assert.deepEqual(await db.batch([["INSERT INTO t VALUES (?)", [5]], { sql: "SELECT a FROM t", rowMode: "array" }], "write"), [
    { columns: [], rows: [], rowsAffected: 1, lastInsertRowid: 1n },
    { columns: ["a"], rows: [[5]], rowsAffected: 0, lastInsertRowid: undefined },
  ]);
});

test("a transaction is apart from other calls, and its object is useless after its end", async () => {
  const db = await withTable({ concurrency: 1 });
  const first = await db.transaction();
  await insert(first, 1);
  assert.deepEqual([await stored(db), await stored(first)], [[], [1]]);
  await assert.rejects(first.execute("COMMIT"), MISUSE);
  await first.rollback();
  const leaked = await db.runTransaction(async (tx) => tx);
  const second = await db.transaction();
  await insert(second, 2);
  for (const late of [() => insert(first, 3), () => insert(leaked, 4), () => first.commit()]) await assert.rejects(late, MISUSE);
  await first.rollback();
  await second.commit();
  assert.deepEqual(await stored(db), [2]);
});

test("a failed transaction stores no half, and is not repeated", async () => {
  const db = await withTable({ concurrency: 1 });
  await db.executeMultiple("CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)");
  const works: ((tx: Executor) => Promise<unknown>)[] = [
    () => Promise.reject(new Error("failed")),
    (tx) => tx.execute("INSERT INTO child VALUES (9)"),
    (tx) => tx.execute("INSERT OR ROLLBACK INTO t VALUES (1)").catch(() => insert(tx, 2)),
    (tx) => tx.execute("INSERT OR ROLLBACK INTO t VALUES (1)").catch(() => {}),
    async (tx) => void insert(tx, 1).catch(() => {}),
  ];
  for (const work of works) {
    let attempts = 0;
    const failing = async (tx: Executor) => {
      attempts++;
      await insert(tx, 1);
      await work(tx);
    };
    await assert.rejects(db.runTransaction(failing), Error, String(work));
    assert.deepEqual([attempts, await stored(db)], [1, []], String(work));
  }
});

test("more transactions than sessions and threads all commit, also if they call the client", async () => {
  const db = await withTable({ concurrency: 8 });
  const { signal } = new AbortController();
  const add = async (tx: Executor) => insert(tx, (await stored(db)).length);
  await Promise.all(Array.from({ length: 40 }, () => db.runTransaction(add, { signal })));
  assert.deepEqual(await stored(db), [...Array(40).keys()]);
  assert.equal(getEventListeners(signal, "abort").length, 0);
});

test("reads do not queue behind writes that wait for the lock", async () => {
  const db = await withTable({ concurrency: 2 });
  const holder = await db.transaction();
  const writes = [1, 2, 3].flatMap((it) => [insert(db, it), db.runTransaction((tx) => insert(tx, -it))]);
  const controller = new AbortController();
  const aborted = db.execute("INSERT INTO t VALUES (9)", [], { signal: controller.signal });
  const options = { signal: AbortSignal.timeout(60_000) };
  for (const sql of ["SELECT a FROM t", "/* a read */ WITH u AS (SELECT * FROM t) SELECT a FROM u"]) {
    assert.deepEqual((await db.execute(sql, [], options)).rows, []);
  }
  assert.deepEqual(await db.runTransaction(stored, { mode: "read", ...options }), []);
  controller.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  await Promise.all([holder.rollback(), ...writes]);
  assert.deepEqual(await stored(db), [-3, -2, -1, 1, 2, 3]);
});

test("waiting writes leave threads to reads and to the calls about the cluster", async () => {
  const db = await withTable({ concurrency: 34 });
  // With enough idle sessions, all writes reach the library's queue before the read.
  const opened = await Promise.all(
    ["read", "deferred"].flatMap((mode) => Array.from({ length: 34 }, () => db.transaction(mode as "read"))),
  );
  await Promise.all(opened.map((tx) => tx.rollback()));
  const holder = await db.transaction();
  const writes = Array.from({ length: 32 }, (_, at) => [insert(db, at), db.runTransaction((tx) => insert(tx, -1 - at))]).flat();
  await setImmediate();
  const options = { signal: AbortSignal.timeout(20_000) };
  try {
    await db.metrics(options);
    assert.deepEqual((await db.execute("SELECT a FROM t", [], options)).rows, []);
  } finally {
    await Promise.all([holder.rollback(), ...writes]);
  }
  assert.equal((await stored(db)).length, 64);
  await db.close();
});

test("a call keeps nothing of its signal, and its transaction's signal nothing of the call", async () => {
  const db = await fresh();
  const { signal: lasting } = new AbortController();
  const tx = await db.transaction({ mode: "read", signal: lasting });
  const call = async (executor: Executor) => {
    const signal = AbortSignal.any([new AbortController().signal]);
    await executor.execute("SELECT 1", [], { signal });
    return new WeakRef(signal);
  };
  const signals = [await call(db), await call(tx)];
  for (let left = 100; signals.some((it) => it.deref()); left--) {
    await setImmediate(assert.ok(left > 0));
    gc?.();
  }
  await tx.rollback();
  assert.deepEqual(getEventListeners(lasting, "abort"), []);
});

test("each of many names gets its own value", async () => {
  const names = Array.from({ length: 1500 }, (_, at) => `n${at}`);
  const args = { ...Object.fromEntries(names.map((name, at) => [name, at]).reverse()), ":n7": "exact" };
  const { rows } = await (await fresh()).execute({
    sql: `SELECT ${names.map((it) => `:${it}`)}, :n1, @n7`,
    args,
    rowMode: "array",
  });
  assert.deepEqual(rows, [[...names.map((_, at) => (at === 7 ? "exact" : at)), 1, 7]]);
});

test("a signal ends a call before it begins, while it waits and while it runs", async () => {
  const db = await withTable({ concurrency: 1 });
  const reason = new Error("enough");
  const isReason = (error: unknown) => error === reason;
  const aborted = { signal: AbortSignal.abort(reason) };
  await assert.rejects(db.execute("INSERT INTO t VALUES (1)", [], aborted), isReason);
  await assert.rejects(db.batch(["INSERT INTO t VALUES (1)"], aborted), isReason);
  await assert.rejects(
    db.runTransaction(() => assert.fail(), aborted),
    isReason,
  );
  await assert.rejects(fresh(aborted), isReason);
  for (let turns = 0; turns < 20; turns++) {
    const controller = new AbortController();
    const options = { signal: controller.signal };
    const calls = [
      db.execute(ENDLESS, [], options),
      db.execute("SELECT 1", [], options),
      db.runTransaction((tx) => insert(tx, 2).then(() => tx.execute(ENDLESS)), options),
      db.transaction(options),
    ];
    for (let left = turns ** 2; left > 0; left--) await setImmediate();
    controller.abort(reason);
    await Promise.all(calls.map((call) => assert.rejects(call, isReason)));
  }
  await db.runTransaction((tx) => insert(tx, 3));
  assert.deepEqual(await stored(db), [3]);
});

test("an aborted write has its effect or says that it may have", async () => {
  const db = await withTable();
  for (let value = 0; value < 60; value++) {
    const controller = new AbortController();
    const outcome = db.execute("INSERT INTO t VALUES (?)", [value], { signal: controller.signal }).then(
      () => [true],
      (error) => (error.code === "DQLITEPY_UNKNOWN" ? [true, false] : error === controller.signal.reason ? [false] : []),
    );
    for (let left = value; left > 0; left--) await setImmediate();
    controller.abort();
    const possible = await outcome;
    assert.ok(possible.includes((await db.runTransaction(stored)).includes(value)), `${value}: ${possible}`);
  }
});

test("an aborted or forgotten transaction frees the write lock", async () => {
  const db = await withTable();
  const controller = new AbortController();
  const tx = await db.transaction({ signal: controller.signal });
  await insert(tx, 1);
  controller.abort();
  await insert(db, 2);
  await assert.rejects(tx.commit(), { name: "AbortError" });
  await db.transaction().then((forgotten) => insert(forgotten, 3));
  const collector = setInterval(() => gc?.(), 20);
  await insert(db, 4).finally(() => clearInterval(collector));
  assert.deepEqual(await stored(db), [2, 4]);
});

test("close rolls back and fails waiting calls, and no session restarts the node after shutdown", async () => {
  const uri = "file:closed.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000";
  const db = await open(uri, { concurrency: 1 });
  await db.execute("CREATE TABLE t (a)");
  const tx = await db.transaction();
  await insert(tx, 1);
  await stored(db); // leaves an idle session for the next call
  const [running, waiting] = [insert(db, 2), assert.rejects(insert(db, 3), MISUSE)];
  await setImmediate();
  await Promise.all([db.close(), running, waiting]);
  await assert.rejects(tx.commit(), MISUSE);
  const other = await open(uri);
  await shutdown();
  await assert.rejects(stored(other), MISUSE);
  assert.deepEqual(await stored(await open(uri)), [2]);
});

test("new sessions find the database after a chdir", async () => {
  const db = await withTable();
  mkdirSync("odd %41?#");
  process.chdir("odd %41?#");
  try {
    assert.deepEqual(await db.runTransaction(stored), []);
    await withTable();
  } finally {
    process.chdir("..");
  }
});

for (const ending of ["", "process.exit()"]) {
  test(`a worker thread shares the node, and frees its lock at its end ${ending}`, async () => {
    const uri = `file:worker${ending.length}.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000`;
    const db = await open(uri);
    const code = `import("${import.meta.resolve("dqlitepy")}").then(async ({ open }) => {
      const db = await open("${uri}");
      await db.execute("CREATE TABLE t (a)");
      globalThis.tx = await db.transaction();
      await tx.execute("INSERT INTO t VALUES (1)");
      ${ending}
    })`;
    assert.deepEqual(await once(new Worker(code, { eval: true }), "exit"), [0]);
    await insert(db, 2);
    assert.deepEqual(await stored(db), [2]);
  });
}

test("a terminated worker thread frees its lock and its queue", async () => {
  const uri = "file:killed.db?dir=killed&address=127.0.0.1:0&busy_timeout_ms=20000";
  const db = await open(uri);
  await db.execute("CREATE TABLE t (a)");
  for (const last of ["", `tx.execute("${ENDLESS}")`]) {
    const code = `import("${import.meta.resolve("dqlitepy")}").then(async ({ open }) => {
      globalThis.tx = await (await open("${uri}")).transaction();
      await tx.execute("INSERT INTO t VALUES (1)");
      ${last};
      require("node:worker_threads").parentPort.postMessage("locked");
      for (;;);
    })`;
    const worker = new Worker(code, { eval: true });
    await once(worker, "message");
    await worker.terminate();
    await insert(db, 2);
  }
  assert.deepEqual(await stored(db), [2, 2]);
  const isEvent = (name: string) => existsSync(name) && readlinkSync(name).includes("eventfd");
  const descriptors = () => readdirSync("/proc/self/fd").filter((it) => isEvent(`/proc/self/fd/${it}`)).length;
  const before = descriptors();
  for (let round = 0; round < 3; round++) {
    await once(new Worker(`import("${import.meta.resolve("dqlitepy")}")`, { eval: true }), "exit");
  }
  assert.ok(descriptors() <= before);
});

test("terminating a busy worker thread leaves the process running", async () => {
  const uri = "file:terminated.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000";
  const code = `import("${import.meta.resolve("dqlitepy")}").then(async ({ open }) => {
    const db = await open("${uri}");
    await db.execute("SELECT 1");
    require("node:worker_threads").parentPort.postMessage("busy");
    for (;;) await Promise.all(Array.from({ length: 16 }, () => db.execute("SELECT 1")));
  })`;
  for (let round = 0; round < 5; round++) {
    const worker = new Worker(code, { eval: true });
    await once(worker, "message");
    await worker.terminate();
  }
  assert.deepEqual(await column(await open(uri), "SELECT 1"), [1]);
});
