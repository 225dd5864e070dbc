// Opens the sessions of a client, and ends what the client runs outside its pool.

import { closed, misuse } from "./errors.js";
import { type InStatement, Request, readResult } from "./format.js";
import { RUN } from "./library.js";
import { Session, type UsedCluster } from "./session.js";
import { withEither } from "./waiting.js";

export type Setting = [name: string, sql: string];

interface Origin {
  uri: string;
  cluster: UsedCluster;
  settings: Setting[];
  /** An idle session. It serves the calls about the cluster, and keeps a node on port 0 running. */
  anchor: Session;
}

export class Source {
  readonly #closing = new AbortController();
  readonly #dependents = new Set<() => unknown>();

  private constructor(
    private readonly origin: Origin,
    private readonly fence?: (session: Session) => void,
  ) {}

  /** Starts the node. */
  static async open(uri: string, settings: Setting[], signal?: AbortSignal): Promise<Source> {
    const cluster: UsedCluster = {};
    return new Source({ uri, cluster, settings, anchor: await Session.open(uri, cluster, signal) });
  }

  get anchor(): Session {
    return this.origin.anchor;
  }

  get isFenced(): boolean {
    return this.fence !== undefined;
  }

  /** Returns a source whose sessions pass through `fence`. It borrows the anchor, so close it before this one. */
  fenced(fence: (session: Session) => void): Source {
    return new Source(this.origin, fence);
  }

  /** Needs no leader, because the session gets neither the PRAGMAs nor the fence. */
  connectPlainly(signal?: AbortSignal): Promise<Session> {
    return Session.open(this.origin.uri, this.origin.cluster, signal);
  }

  async connect(signal?: AbortSignal): Promise<Session> {
    const session = await this.connectPlainly(signal);
    const run = async (statement: InStatement) => await session.request(RUN, new Request([statement]), signal);
    try {
      this.fence?.(session);
      for (const [name, sql] of this.origin.settings) {
        // SQLite ignores a PRAGMA that it does not know.
        const found = await run({ sql: "SELECT 1 FROM pragma_pragma_list WHERE name = lower(?)", args: [name] });
        if ((await readResult(found, "auto", "array")).rows.length === 0) throw misuse(`there is no PRAGMA ${name}`);
        await run(sql);
        // Its ON only asks for enforcement, and the pool refuses the OFF with which a rebuild would begin.
        if (name.toLowerCase() === "foreign_keys") session.forbidCascadingDrops();
      }
      return session;
    } catch (error) {
      await session.close();
      throw error;
    }
  }

  /** Runs `call` with a signal that `close` aborts too. `close` then waits for it. */
  async run<T>(signal: AbortSignal | undefined, call: (signal?: AbortSignal) => Promise<T>): Promise<T> {
    if (this.#closing.signal.aborted) throw closed();
    const running = withEither(signal, this.#closing.signal, call);
    return await running.finally(this.attach(() => running));
  }

  /** Makes `close` call `end` and wait for its result. Returns a function that cancels this. */
  attach(end: () => unknown): () => void {
    this.#dependents.add(end);
    return () => this.#dependents.delete(end);
  }

  /** `others` is the closing of the sessions that the caller has taken. */
  async close(others: Promise<void>): Promise<void> {
    this.#closing.abort(closed());
    // A running call can still add a dependent.
    while (this.#dependents.size > 0) {
      const all = [...this.#dependents];
      this.#dependents.clear();
      await Promise.allSettled(all.map(async (end) => await end()));
    }
    await others;
    if (!this.isFenced) await this.anchor.close();
  }
}
