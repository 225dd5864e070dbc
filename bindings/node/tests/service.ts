// A service with a leased job and a watcher, for tests/support/leased_service.py. It prints one line for each event.

import { writeSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { DatabaseError, type Lease, open } from "dqlitepy";

const say = (...words: unknown[]) => writeSync(1, `${words.join(" ")}\n`);
const running = new AbortController();
const { signal } = running;
const fail = (error: unknown) => signal.aborted || say("failed", JSON.stringify(String(error)));
process.once("SIGTERM", () => running.abort());

/** Appends a row by a read and a write in two transactions, so only the fence keeps two holders apart. */
async function tick({ db, number }: Lease): Promise<void> {
  const { rows } = await db.execute("SELECT coalesce(max(n), 0) + 1 AS next FROM tick");
  const next = Number(rows[0]?.next);
  await setTimeout(20);
  await db.execute("INSERT INTO tick VALUES (?, ?)", [next, number]);
  say("tick", next, number);
}

/** Ignores the lease's signal, as a job would that has frozen after its check. */
async function work(): Promise<void> {
  const lease = await db.holdLease("ticker", { lengthMs: 3000, signal });
  try {
    while (!signal.aborted) await tick(lease);
  } catch (error) {
    if (DatabaseError.find(error)?.code !== "DQLITEPY_LEASE_LOST") throw error;
    if (!lease.signal.aborted) await setTimeout(10);
    if (!lease.signal.aborted) throw new Error("the lease's signal has missed the loss");
    say("fenced", lease.number);
  } finally {
    // After a failure the lease expires.
    await lease.release().catch(() => {});
  }
}

async function watch(): Promise<void> {
  const sql = "SELECT count(*), coalesce(max(n), 0) FROM tick";
  for await (const { rows } of db.watch({ sql, rowMode: "array" }, { signal })) say("saw", ...rows.flat());
}

const db = await open(process.argv[2] as string);
await db.ready();
await db.execute("CREATE TABLE IF NOT EXISTS tick (n, lease)");
watch().catch(fail);
say("ready");
while (!signal.aborted) await work().catch(fail);
