// The calls about the cluster. None of them waits for the pool.

import { resolve } from "node:path";
import { checkText, type DatabaseError } from "./errors.js";
import { Request } from "./format.js";
import * as library from "./library.js";
import { ask, declare, hasCode, output, outputText, submit, succeeded } from "./library.js";
import type { Session } from "./session.js";
import type { Source } from "./source.js";
import { pause, unlessAborted } from "./waiting.js";

const [PROBE_READY, METRICS_PROMETHEUS] = [2, 1];
const [PROBE_PAUSE_MS, FIRST_PROBE_MS, DEFAULT_TIMEOUT] = [50, 250, 0];
const NO_ANSWER = "the cluster does not answer a read in time, as when it has no majority";
const ROLES = ["voter", "stand-by", "spare"] as const;

const C = {
  probe: declare("int dqlitepy_queue_node_probe(handle queue, uint64_t token, handle session, int probe)"),
  metrics: declare("int dqlitepy_queue_node_metrics(handle queue, uint64_t token, handle session, int format)"),
  dump: declare("int dqlitepy_queue_session_dump(handle queue, uint64_t token, handle session, const char *path)"),
  openClient: declare("int dqlitepy_session_client(handle session, _Out_ handle *client)"),
  closeClient: declare("int dqlitepy_client_close(handle client)"),
  leader: declare("int dqlitepy_queue_client_leader(handle queue, uint64_t token, handle client)"),
  members: declare("int dqlitepy_queue_client_cluster(handle queue, uint64_t token, handle client)"),
  quoteIntegers: declare("int dqlitepy_json_quote_integers(const char *json, _Out_ void **quoted)"),
};

/** A node of the cluster. */
export interface Member {
  /** In decimal digits, because it has 64 bits. */
  id: string;
  address: string;
  /** A voter and a stand-by hold the data, and a spare does not. */
  role: (typeof ROLES)[number];
}

/** Asks the session's node. Without one, it runs a read. */
async function probeOnce(session: Session, signal?: AbortSignal): Promise<void> {
  try {
    await ask((queue, token) => C.probe(queue, token, session.use(), PROBE_READY), signal);
  } catch (error) {
    if (!hasCode(error, library.INVALID)) throw error;
    await session.request(library.RUN, new Request(["SELECT 1"]), signal).catch((error) => {
      // The library's text advises a longer timeout, which the caller cannot give.
      throw hasCode(error, library.TIMEOUT) ? library.failure(library.TIMEOUT, NO_ANSWER) : error;
    });
  }
}

/** @internal */
export async function awaitReady(source: Source, signal?: AbortSignal): Promise<void> {
  let obstacle: DatabaseError | undefined;
  const probe = async (signal?: AbortSignal) => {
    const session = await source.connectPlainly(signal);
    try {
      for (;;) {
        // Only an attempt that has ended has a reason, and a patient one may outlast the signal.
        session.setTimeout(obstacle ? DEFAULT_TIMEOUT : FIRST_PROBE_MS);
        try {
          return await probeOnce(session, signal);
        } catch (error) {
          if (!hasCode(error, library.NO_LEADER, library.STALE, library.TIMEOUT, library.RETRY)) throw error;
          obstacle = error;
        }
        await unlessAborted(pause(PROBE_PAUSE_MS), signal);
      }
    } finally {
      await session.close();
    }
  };
  try {
    return await source.run(signal, probe);
  } catch (error) {
    throw obstacle && signal?.aborted && error === signal.reason ? Object.assign(obstacle, { cause: error }) : error;
  }
}

function askCluster(source: Source, call: typeof C.leader, signal?: AbortSignal): Promise<string> {
  return source.run(signal, async (signal) => {
    const client = output<bigint>(C.openClient, source.anchor.use());
    const forget = library.closeWithThread("dqlitepy_client_close", client);
    try {
      return (await ask((queue, token) => call(queue, token, client), signal)).content.toString();
    } finally {
      forget();
      C.closeClient(client);
    }
  });
}

/** @internal */
export function leader(source: Source, signal?: AbortSignal): Promise<string> {
  return askCluster(source, C.leader, signal);
}

/** @internal */
export async function members(source: Source, signal?: AbortSignal): Promise<Member[]> {
  const all: Record<keyof Member, string>[] = JSON.parse(
    outputText(C.quoteIntegers, await askCluster(source, C.members, signal)),
  );
  return all.map(({ id, address, role }) => ({ id, address, role: ROLES[Number(role)] as Member["role"] }));
}

/** @internal */
export async function metrics(source: Source, signal?: AbortSignal): Promise<string> {
  const send: library.Send = (queue, token) => C.metrics(queue, token, source.anchor.use(), METRICS_PROMETHEUS);
  return (await source.run(signal, (signal) => ask(send, signal))).content.toString();
}

/** @internal */
export async function dump(source: Source, path: string, signal?: AbortSignal): Promise<void> {
  checkText("the path", path);
  const target = resolve(path);
  await source.run(signal, async (signal) => {
    const session = await source.connect(signal);
    try {
      succeeded(await submit((queue, token) => C.dump(queue, token, session.use(), target), signal), signal);
    } finally {
      await session.close();
    }
  });
}
