// Holds a lease (docs/using/leases.md).

import { hostname } from "node:os";
import { checkMilliseconds, checkText, misuse } from "./errors.js";
import * as library from "./library.js";
import { ask, check, declare, failure, hasCode, output } from "./library.js";
import type { Session } from "./session.js";
import type { Source } from "./source.js";
import { pause, unlessAborted } from "./waiting.js";

const ATTEMPT_PAUSE_MS = 100;
const UNREACHABLE = [library.NO_LEADER, library.TIMEOUT, library.RETRY, library.UNKNOWN];

const C = {
  open: declare("int dqlitepy_lease_open(handle session, const char *name, const char *holder, uint32_t ms, _Out_ handle *)"),
  acquire: declare("int dqlitepy_queue_lease_acquire(handle queue, uint64_t token, handle lease)"),
  remaining: declare("int dqlitepy_lease_remaining(handle lease, _Out_ uint32_t *ms)"),
  fence: declare("int dqlitepy_session_set_lease(handle session, handle lease)"),
  release: declare("int dqlitepy_queue_lease_release(handle queue, uint64_t token, handle lease)"),
  close: declare("int dqlitepy_lease_close(handle lease)"),
};

type Closable = { close(): Promise<void> };

/** The library's handle of a lease, before and after its grant. */
class Candidate {
  readonly handle: bigint;
  readonly #forget: () => void;

  constructor(session: Session, name: string, lengthMs: number) {
    this.handle = output(C.open, session.use(), name, `${hostname()}:${process.pid}`, lengthMs);
    this.#forget = library.closeWithThread("dqlitepy_lease_close", this.handle);
  }

  /** Returns the number of the grant. */
  async acquire(signal?: AbortSignal): Promise<number> {
    for (;;) {
      try {
        const { tail } = await ask((queue, token) => C.acquire(queue, token, this.handle), signal);
        if (tail > 0) return tail;
      } catch (error) {
        if (!hasCode(error, ...UNREACHABLE)) throw error;
      }
      await unlessAborted(pause(ATTEMPT_PAUSE_MS), signal);
    }
  }

  fence(session: Session): void {
    const code = C.fence(session.use(), this.handle);
    if (code === library.MISUSE) throw failure(library.LEASE_LOST, "the lease is lost; nothing has run");
    check(code);
  }

  async end(): Promise<void> {
    try {
      await ask((queue, token) => C.release(queue, token, this.handle));
    } catch (error) {
      // The lease then expires. In a `finally` block this error would replace the job's own.
      if (!hasCode(error, ...UNREACHABLE)) throw error;
    } finally {
      this.#forget();
      C.close(this.handle);
    }
  }
}

/** A named right that one holder in the cluster has at a time. A lost lease does not come back. */
export class Held<DB extends Closable> {
  readonly #candidate: Candidate;
  readonly #ended = new AbortController();
  readonly #detach: () => void;
  #timer?: NodeJS.Timeout;
  #releasing?: Promise<void>;

  /** @internal */
  constructor(
    source: Source,
    candidate: Candidate,
    /** A client with the original's options. Once another holder has begun, its commits fail with "DQLITEPY_LEASE_LOST". */
    readonly db: DB,
    /** Grows with each holder. */
    readonly number: number,
  ) {
    this.#candidate = candidate;
    this.#detach = source.attach(() => this.release());
    this.#awaitLoss();
  }

  /** Aborts when the lease is lost or released. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** For how many milliseconds no other holder can get the lease, or 0. Check it before each effect outside the database. */
  get remainingMs(): number {
    return this.#releasing ? 0 : output(C.remaining, this.#candidate.handle);
  }

  /** Closes `db`, and lets the next holder begin. If no leader answers, that holder waits until the lease has expired. */
  release(): Promise<void> {
    if (!this.#releasing) {
      clearTimeout(this.#timer);
      this.#releasing = this.db
        .close()
        .finally(() => this.#candidate.end())
        .finally(this.#detach);
      this.#ended.abort(failure(library.LEASE_LOST, "the lease was released"));
    }
    return this.#releasing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  #awaitLoss(): void {
    const rest = this.remainingMs;
    if (rest > 0) this.#timer = setTimeout(() => this.#awaitLoss(), rest).unref();
    else this.#ended.abort(failure(library.LEASE_LOST, "the lease is lost, because it was not renewed in time"));
  }
}

/** @internal `clientOf` makes the lease's client. */
export async function hold<DB extends Closable>(
  source: Source,
  name: string,
  lengthMs: number,
  signal: AbortSignal | undefined,
  clientOf: (fenced: Source) => DB,
): Promise<Held<DB>> {
  checkText("the name", name);
  checkMilliseconds("lengthMs", lengthMs);
  if (source.isFenced) {
    throw misuse(
      "a session has one fence, so the new lease's client would outlast this one's. What to do: use the original client",
    );
  }
  return await source.run(signal, async (signal) => {
    const candidate = new Candidate(source.anchor, name, lengthMs);
    try {
      const number = await candidate.acquire(signal);
      return new Held(source, candidate, clientOf(source.fenced((session) => candidate.fence(session))), number);
    } catch (error) {
      // An aborted attempt may still succeed. If this release fails, the grant expires.
      const ending = candidate.end().catch(() => {});
      ending.then(source.attach(() => ending));
      throw error;
    }
  });
}
