// As writers.py, with better-sqlite3.
const Database = require("better-sqlite3");
const { randomInt, randomUUID } = require("node:crypto");
const { writeSync } = require("node:fs");
const { Worker, isMainThread, workerData } = require("node:worker_threads");

if (isMainThread) {
  new Database(":memory:").loadExtension(process.env.DQLITEPY_LIBRARY, "sqlite3_dqlitepy_init").close();
  const isDone = new Int32Array(new SharedArrayBuffer(4));
  for (let count = 0; count < 4; count++) {
    new Worker(__filename, { workerData: { isDone, path: process.argv[2] } });
  }
  process.stdin.on("end", () => Atomics.store(isDone, 0, 1)).resume();
} else {
  const { isDone, path } = workerData;
  const db = new Database(path, { timeout: 60000 });
  while (!Atomics.load(isDone, 0)) {
    const name = randomUUID();
    try {
      db.exec("BEGIN IMMEDIATE");
      db.prepare("UPDATE account SET balance = balance - 1 WHERE id = ?").run(randomInt(10));
      Atomics.wait(isDone, 0, 0, 10);
      db.prepare("UPDATE account SET balance = balance + 1 WHERE id = ?").run(randomInt(10));
      db.prepare("INSERT INTO transfer VALUES (?)").run(name);
      db.exec("COMMIT");
      writeSync(1, `ok ${name}\n`);
    } catch (error) {
      writeSync(1, `failed ${error.message}: ${db.pragma("dqlitepy_error", { simple: true })}\n`);
      if (db.inTransaction) db.exec("ROLLBACK");
    }
  }
  db.close();
}
