// Opens clients, and stops their nodes.

import { Client } from "./client.js";
import { checkChoice, checkKeys, checkText, misuse } from "./errors.js";
import type { CallOptions } from "./executor.js";
import { watchExit } from "./exit.js";
import type { IntMode } from "./format.js";
import { absoluteUri, stopNodes } from "./library.js";
import { type Setting, Source } from "./source.js";

export interface OpenOptions extends CallOptions {
  /** Are set in each session before its first statement, such as `{ recursive_triggers: true }`. */
  pragmas?: Readonly<Record<string, string | number | boolean>>;
  /** Default: "auto". */
  intMode?: IntMode;
  /** How many reads, writes, reading transactions and other transactions run at once, each. Others wait. Default: 16. */
  concurrency?: number;
}

const clients = new Set<Client>();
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
  checkText("the URI", uri);
  if (/^(file:)?:memory:(\?cache=\w+)?$/.test(uri)) {
    throw new TypeError("no database is in memory. For a test, use port 0, as in file:test.db?dir=NEW_DIR&address=127.0.0.1:0");
  }
  const [place, settings] = [absoluteUri(uri), Object.entries(pragmas).map(setting)];
  if (stopping) throw misuse("shutdown is under way");
  if (!watchesExit) watchExit(() => clients.forEach((client) => void client.closeNow()));
  watchesExit = true;
  const start = Source.open(place, settings, signal).then((source) => new Client(intMode, concurrency, source, clients));
  starts.add(start);
  try {
    return await start;
  } finally {
    starts.delete(start);
  }
}

/** Closes all clients, hands the leadership over, and stops the process's nodes. A later `open` starts its node again. */
export function shutdown(): Promise<void> {
  const closeAll = () => [...clients].map((client) => client.close());
  stopping ??= Promise.allSettled([...starts, ...closeAll()])
    .then(() => Promise.allSettled(closeAll()))
    .then(stopNodes)
    .finally(() => {
      stopping = undefined;
    });
  return stopping;
}

function setting([name, value]: [string, unknown]): Setting {
  if (!/^\w+$/.test(name) || !["string", "number", "boolean"].includes(typeof value)) {
    throw new TypeError(`the PRAGMA ${name} needs a plain name, and a string, a number or a boolean`);
  }
  return [name, `PRAGMA ${name} = '${String(typeof value === "boolean" ? Number(value) : value).replaceAll("'", "''")}'`];
}
