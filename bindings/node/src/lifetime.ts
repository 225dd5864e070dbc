// Opens clients, and stops their nodes when the process ends.

import { constants } from "node:os";
import { isMainThread } from "node:worker_threads";
import { type CallOptions, Client } from "./client.js";
import { checkChoice, checkKeys, misuse } from "./errors.js";
import { Answer, type InStatement, type IntMode, Request } from "./format.js";
import { absoluteUri, RUN, Session, stopNodes, stopNodesNow, type UsedCluster } from "./library.js";
import { Pool } from "./pool.js";

export interface OpenOptions extends CallOptions {
  /** Are set in each session before its first statement, such as `{ recursive_triggers: true }`. */
  pragmas?: Readonly<Record<string, string | number | boolean>>;
  /** Default: "auto". */
  intMode?: IntMode;
  /** How many single calls, and how many transactions, run at once. Others wait for their turn. Default: 16. */
  concurrency?: number;
}

const clients = new Map<Client, Pool[]>();
const starts = new Set<Promise<unknown>>();
let stopping: Promise<void> | undefined;
let watchesExit = false;

/** Starts the node that `uri` names (docs/using/open.md), without waiting for other hosts. */
export async function open(uri: string, options: OpenOptions = {}): Promise<Client> {
  const misplaced = ["dir", "address", "cluster"].find((key) => Object.hasOwn(options, key));
  if (misplaced) throw new TypeError(`put ${misplaced} into the URI, as in file:app.db?dir=data&address=127.0.0.1:9001`);
  checkKeys(options, "pragmas", "intMode", "concurrency", "signal");
  const { pragmas = {}, intMode = "auto", concurrency = 16, signal } = options;
  checkChoice("intMode", intMode, ["auto", "bigint"]);
  if (!Number.isInteger(concurrency) || concurrency < 1) throw new RangeError("concurrency must be an integer above 0");
  if (typeof uri !== "string" || uri.includes("\0")) throw new TypeError("the URI must be a string without NUL");
  const [place, settings] = [absoluteUri(uri), Object.entries(pragmas).map(setting)];
  if (stopping) throw misuse("shutdown is under way");
  watchExit();
  const cluster: UsedCluster = {};
  const connect = (signal?: AbortSignal) => openSession(place, cluster, settings, signal);
  const [calls, transactions] = [new Pool(concurrency, connect), new Pool(concurrency, connect)];
  const client: Client = new Client(intMode, calls, transactions, () => clients.delete(client));
  const start = Session.open(place, cluster, signal).then((session) => session.close());
  clients.set(client, [calls, transactions]);
  starts.add(start);
  try {
    await start;
    return client;
  } catch (error) {
    clients.delete(client);
    throw error;
  } finally {
    starts.delete(start);
  }
}

/** Closes all clients, hands the leadership over, and stops the process's nodes. A later `open` starts its node again. */
export function shutdown(): Promise<void> {
  stopping ??= Promise.allSettled([...starts, ...[...clients.keys()].map((client) => client.close())])
    .then(stopNodes)
    .finally(() => {
      stopping = undefined;
    });
  return stopping;
}

function setting([name, value]: [string, unknown]): [name: string, sql: string] {
  if (!/^\w+$/.test(name) || !["string", "number", "boolean"].includes(typeof value)) {
    throw new TypeError(`the PRAGMA ${name} needs a plain name, and a string, a number or a boolean`);
  }
  return [name, `PRAGMA ${name} = '${String(typeof value === "boolean" ? Number(value) : value).replaceAll("'", "''")}'`];
}

async function openSession(
  uri: string,
  cluster: UsedCluster,
  settings: [string, string][],
  signal?: AbortSignal,
): Promise<Session> {
  const session = await Session.open(uri, cluster, signal);
  const run = async (statement: InStatement) =>
    new Answer(await session.request(RUN, new Request([statement]), signal), "auto").result("array").rows;
  try {
    for (const [name, sql] of settings) {
      // SQLite ignores a PRAGMA that it does not know.
      const found = await run({ sql: "SELECT 1 FROM pragma_pragma_list WHERE name = lower(?)", args: [name] });
      if (found.length === 0) throw misuse(`there is no PRAGMA ${name}`);
      await run(sql);
    }
    return session;
  } catch (error) {
    await session.close();
    throw error;
  }
}

/**
 * Hands the leadership over when the process ends. The library does so at exit, but Node.js runs no exit handlers after a
 * signal that has no listener.
 */
function watchExit(): void {
  if (watchesExit) return;
  watchesExit = true;
  // No transaction can continue, so the handover must not wait for one.
  const closeSessions = () => [...clients.values()].flat().forEach((pool) => void pool.closeNow());
  process.on("exit", closeSessions);
  for (const signal of isMainThread ? (["SIGINT", "SIGTERM"] as const) : []) {
    // This listener runs first and only once, so it is already removed when other packages count the signal's listeners.
    process.prependOnceListener(signal, () => {
      if (process.listenerCount(signal) > 0) return;
      closeSessions();
      stopNodesNow();
      process.kill(process.pid, signal);
      process.exit(128 + constants.signals[signal]); // a container's first process survives its own signal
    });
  }
}
