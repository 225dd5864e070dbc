import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, readFileSync, rmSync } from "node:fs";
import { Readable } from "node:stream";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { type DatabaseError, open, setLog } from "dqlitepy";
import { column, fresh } from "./support.js";

const MISUSE = { code: "DQLITEPY_MISUSE" };
const isReasonOf = (signal: AbortSignal) => (error: unknown) => error === signal.reason;
const inWorker = (code: string) =>
  new Worker(`import("${import.meta.resolve("dqlitepy")}").then(async ({ open }) => { ${code} })`, { eval: true });

test("a node names its leader, its members and its metrics, also for a client without a node", async () => {
  const db = await fresh();
  await db.ready();
  const address = await db.leader();
  assert.match(address, /^127\.0\.0\.1:[1-9]/);
  const [member, ...others] = await db.members();
  assert.deepEqual([member?.address, member?.role, others], [address, "voter", []]);
  assert.match(member?.id as string, /^\d+$/);
  assert.match(await db.metrics(), /^# TYPE dqlite/m);
  const remote = await open(`file:app.db?cluster=${address}`);
  await remote.ready();
  assert.deepEqual(await remote.members(), [member]);
  await assert.rejects(remote.metrics(), { code: "DQLITEPY_INVALID" });
  await remote.close();
  for (const call of ["ready", "leader", "members", "metrics"] as const) {
    const signal = AbortSignal.abort();
    await assert.rejects(db[call]({ signal }), isReasonOf(signal));
    await assert.rejects(remote[call](), MISUSE);
  }
});

test("a dump is a SQLite file, and the errors recommend what the package has", async () => {
  const db = await fresh();
  await db.executeMultiple("CREATE TABLE t (a PRIMARY KEY); CREATE TABLE child (a REFERENCES t ON DELETE CASCADE)");
  await db.executeMultiple("INSERT INTO t VALUES ('needle'); INSERT INTO child SELECT a FROM t");
  await assert.rejects(db.execute("VACUUM INTO 'copy.db'"), /the driver's dump/);
  await db.dump("copy.db");
  assert.match(readFileSync("copy.db", "latin1"), /^SQLite format 3.*needle/s);
  await assert.rejects(db.dump("missing/copy.db"), { name: "DatabaseError", message: /missing/ });
  await assert.rejects(db.dump("a\0b"), TypeError);
  await assert.rejects(db.execute("DROP TABLE t"), /Node.js, use a transaction of the mode "migration"/);
  await assert.rejects(open("file:a.db?dir=data&address=127.0.0.1:0&mode=ro"), /PRAGMA query_only/);
});

test("a client with query_only reads in transactions of each mode, beside a writer", async () => {
  const uri = "file:readers.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000";
  const [writer, reader] = [await open(uri), await open(uri, { pragmas: { query_only: true } })];
  await writer.execute("CREATE TABLE t (a)");
  const holder = await writer.transaction();
  for (const mode of ["write", "deferred", "read"] as const) {
    assert.deepEqual(await reader.runTransaction((tx) => column(tx, "SELECT count(*) FROM t"), mode), [0]);
  }
  await holder.rollback();
  await assert.rejects(
    reader.runTransaction((tx) => tx.execute("INSERT INTO t VALUES (1)")),
    { code: "SQLITE_READONLY" },
  );
});

test("a node on port 0 stops with its last client", async () => {
  const nodes = () => readdirSync("/proc/self/task").filter((it) => threadName(it) === "dqlite-loop\n").length;
  const threadName = (id: string) => {
    try {
      return readFileSync(`/proc/self/task/${id}/comm`, "utf8");
    } catch {
      return "ended";
    }
  };
  const [before, uri] = [nodes(), "file:a.db?dir=own&address=127.0.0.1:0"];
  const [first, second] = [await open(uri), await open(uri)];
  // A migration leaves the pool without a session.
  await second.runTransaction((tx) => tx.execute("CREATE TABLE t (a)"), "migration");
  const address = await first.leader();
  await first.close();
  assert.deepEqual([nodes(), await second.leader()], [before + 1, address]);
  await second.holdLease("job");
  await second.watch("SELECT a FROM t").next();
  await second.close();
  for (let left = 6000; nodes() > before; left--) await setTimeout(10, assert.ok(left > 0));
  rmSync("own", { recursive: true });
  const again = await open(uri);
  assert.deepEqual(await column(again, "SELECT count(*) FROM sqlite_master"), [0]);
});

test("a lease has one holder, and its client has the options of the original", async () => {
  const db = await fresh({ pragmas: { cache_size: 77 }, intMode: "bigint" });
  const first = await db.holdLease("job", { lengthMs: 600_000 });
  assert.deepEqual(await column(first.db, "PRAGMA cache_size"), [77n]);
  assert.ok(first.remainingMs > 0 && !first.signal.aborted);
  const signal = AbortSignal.timeout(300);
  await assert.rejects(db.holdLease("job", { signal }), isReasonOf(signal));
  await assert.rejects(first.db.holdLease("other"), { ...MISUSE, message: /one fence/ });
  const waiting = db.holdLease("job", { lengthMs: 600_000 });
  await first.db.execute("CREATE TABLE t (a)");
  await Promise.all([first.release(), first.release()]);
  assert.deepEqual([first.remainingMs, (first.signal.reason as DatabaseError).code], [0, "DQLITEPY_LEASE_LOST"]);
  await assert.rejects(first.db.execute("INSERT INTO t VALUES (1)"), MISUSE);
  const second = await waiting;
  assert.ok(second.number > first.number);
  await Promise.all([assert.rejects(db.holdLease("job"), MISUSE), db.close()]);
  assert.ok(second.db.closed && second.signal.aborted);
  const other = await fresh();
  await (await other.holdLease("job", { signal: AbortSignal.timeout(60_000) })).release();
  for (const lengthMs of [-1, 0.5, 2 ** 32]) await assert.rejects(other.holdLease("job", { lengthMs }), RangeError);
  await assert.rejects(other.holdLease(""), { code: "DQLITEPY_INVALID" });
});

test("an aborted wait leaves no lease behind", async () => {
  const db = await fresh();
  for (let turns = 0; turns < 8; turns++) {
    const controller = new AbortController();
    const held = db.holdLease("aborted", { lengthMs: 600_000, signal: controller.signal }).catch(() => undefined);
    for (let left = turns ** 3; left > 0; left--) await setImmediate();
    controller.abort();
    await (await held)?.release();
    await (await db.holdLease("aborted", { signal: AbortSignal.timeout(60_000) })).release();
  }
});

test("a terminated worker thread no longer renews its lease", async () => {
  const uri = "file:worker.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000";
  const db = await open(uri);
  const worker = inWorker(`const db = await open("${uri}");
    await db.holdLease("worker", { lengthMs: 500 });
    const watcher = db.watch("SELECT 1");
    await watcher.next();
    require("node:worker_threads").parentPort.postMessage("holds");
    await watcher.next();`);
  await once(worker, "message");
  await worker.terminate();
  await (await db.holdLease("worker", { signal: AbortSignal.timeout(60_000) })).release();
});

test("a watcher yields each new result, until its signal, its loop or its client ends", async () => {
  const db = await fresh();
  await db.execute("CREATE TABLE t (a)");
  const seen = [];
  for await (const { rows } of db.watch<{ n: number }>("SELECT count(*) AS n FROM t WHERE a > :least", { least: 0 })) {
    if (seen.push(rows[0]?.n) === 3) break;
    await db.execute("INSERT INTO t VALUES (0)");
    await db.execute("INSERT INTO t VALUES (1)");
  }
  assert.deepEqual(seen, [0, 1, 2]);

  const patient = db.watch({ sql: "SELECT count(*) FROM t", rowMode: "array" }, { timeoutMs: 5 });
  assert.deepEqual([(await patient.next()).value?.rows, (await patient.next()).value?.rows], [[[4]], [[4]]]);
  await patient.return();
  await assert.rejects(db.watch("DELETE FROM t").next(), { code: "DQLITEPY_INVALID" });
  await assert.rejects(db.watch("SELECT * FROM missing").next(), /no such table/);
  assert.throws(() => db.watch("SELECT 1", [], { timeout: 1 } as never), TypeError);

  const controller = new AbortController();
  const [aborted, ended] = [db.watch("SELECT a FROM t", [], { signal: controller.signal }), db.watch("SELECT a FROM t")];
  await Promise.all([aborted.next(), ended.next()]);
  const [failing, ending] = [aborted.next(), ended.next()];
  // A waiting watcher does not send short reads through the event loop.
  for (let [left, hasWaited] = [100_000, true]; hasWaited; left--) {
    const turn = { hasPassed: false };
    setImmediate().then(() => Object.assign(turn, { hasPassed: true }));
    assert.deepEqual([await column(db, "SELECT a FROM t WHERE rowid = 1"), left > 0], [[0], true]);
    hasWaited = turn.hasPassed;
  }
  controller.abort();
  await assert.rejects(failing, isReasonOf(controller.signal));
  await db.close();
  assert.deepEqual(await ending, { done: true, value: undefined });
});

test("a waiting watcher ends with its iterator or its stream", { timeout: 20_000 }, async () => {
  const db = await fresh();
  const [waiting, opening] = [db.watch("SELECT 1"), db.watch("SELECT 1")];
  await waiting.next();
  const ends = await Promise.all([waiting.next(), waiting.return(), opening.next(), opening.return()]);
  assert.ok(ends.every((it) => it.done));
  const stream = Readable.from(db.watch("SELECT 1"));
  await once(stream, "data");
  await setImmediate();
  await assert.rejects(once(stream.destroy(new Error("gone")), "close"), /gone/);
  await db.close();
});

test("without a cluster, a short wait for readiness has a reason, and a release does not fail", async () => {
  const db = await open("file:app.db?dir=leaving&address=127.0.0.1:0");
  const remote = await open(`file:app.db?cluster=${await db.leader()}`);
  const lease = await remote.holdLease("job", { lengthMs: 1000 });
  await db.close();
  const signal = AbortSignal.timeout(4000);
  const outcomes = await Promise.all([lease.release().catch(String), remote.ready({ signal }).catch((error) => error)]);
  assert.deepEqual([outcomes[0], outcomes[1].code, outcomes[1].cause], [undefined, "DQLITEPY_NOLEADER", signal.reason]);
  await remote.close();
});

test("the errors for common mistakes name the remedy", async () => {
  await assert.rejects(open(":memory:"), /port 0/);
  const db = await fresh();
  await assert.rejects(db.execute("SELECT 1", { signal: new AbortController().signal } as never), /third argument/);
  await db.close();
});

test("a worker thread's calls return under fake timers", async () => {
  const worker = inWorker(`for (const place of [globalThis, require("node:timers"), require("node:timers/promises")]) {
      for (const name of ["setTimeout", "setInterval", "setImmediate"]) place[name] = () => new Promise(() => {});
    }
    const db = await open("file:timers.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000");
    const { rows } = await db.execute("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000) SELECT i FROM n");
    process.exitCode = rows.length === 20000 ? 7 : 1;`);
  assert.deepEqual(await once(worker, "exit"), [7]);
});

test("the log reaches the program's function", async () => {
  const heard = new Promise((resolve) => setLog((level, message) => resolve([typeof console[level], typeof message])));
  const alive = setInterval(() => {}, 1000);
  const db = await open("file:a.db?dir=logged&address=127.0.0.1:0");
  assert.deepEqual(await heard.finally(() => clearInterval(alive)), ["function", "string"]);
  setLog(null);
  await db.close();
  assert.throws(() => setLog(undefined as never), TypeError);
});
