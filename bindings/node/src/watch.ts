// Watches a query (docs/using/changes.md).

import type { Request } from "./format.js";
import * as library from "./library.js";
import { check, declare, output, submit, succeeded } from "./library.js";
import { Rows } from "./session.js";
import type { Source } from "./source.js";
import { onAbort } from "./waiting.js";

const C = {
  open: declare("int dqlitepy_watcher_open_request(handle session, void *request, uint64_t size, _Out_ handle *watcher)"),
  awaitRows: declare("int dqlitepy_queue_watcher_await(handle queue, uint64_t token, handle watcher)"),
  refresh: declare("int dqlitepy_queue_watcher_refresh(handle queue, uint64_t token, handle watcher)"),
  take: declare("int dqlitepy_watcher_take(handle watcher, _Out_ handle *rows)"),
  close: declare("int dqlitepy_watcher_close(handle watcher)"),
};

class Watcher {
  isClosed = false;
  readonly #links: ((() => void) | undefined)[];

  private constructor(
    source: Source,
    private readonly handle: bigint,
    signal?: AbortSignal,
  ) {
    const close = () => this.close();
    this.#links = [library.closeWithThread("dqlitepy_watcher_close", handle), source.attach(close), onAbort(signal, close)];
  }

  static open(source: Source, request: Request, signal?: AbortSignal): Promise<Watcher> {
    return source.run(signal, async (either) => {
      // The watcher takes the PRAGMAs from this session.
      const session = await source.connect(either);
      try {
        either?.throwIfAborted();
        return new Watcher(source, output(C.open, session.use(), request.bytes, request.size), signal);
      } finally {
        await session.close();
      }
    });
  }

  /** Returns the next answer, or undefined if the rows are still the same when `patience` ends. */
  async next(patience?: AbortSignal): Promise<Buffer | undefined> {
    while (!patience?.aborted) {
      const done = await library.submitLasting((queue, token) => C.awaitRows(queue, token, this.handle), patience);
      if (done.code === library.INTERRUPTED && patience?.aborted) break;
      succeeded(done);
      const answer = await this.#take();
      if (answer) return answer;
    }
    succeeded(await submit((queue, token) => C.refresh(queue, token, this.handle)));
    return await this.#take();
  }

  async #take(): Promise<Buffer | undefined> {
    const out = [0n];
    const code = C.take(this.handle, out);
    if (code === library.TIMEOUT) return undefined;
    check(code);
    const rows = new Rows(out[0] as bigint);
    // The rows are in memory, so one answer has them all.
    return await rows.next().finally(() => rows.close());
  }

  /** Also ends a running `next`. */
  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    for (const forget of this.#links) forget?.();
    C.close(this.handle);
  }
}

/** A generator's `return` and `throw` wait for its running `next`. Here they first abort the signal that `start` gets. */
export function endable<T>(start: (ended: AbortSignal) => AsyncGenerator<T, void>): AsyncGenerator<T, void> {
  const ending = new AbortController();
  const generator = start(ending.signal);
  for (const name of ["return", "throw"] as const) {
    const end = generator[name];
    generator[name] = (value: never) => {
      ending.abort();
      return end.call(generator, value);
    };
  }
  return generator;
}

/** Yields the query's answers until the source is closed or `ended` aborts. The abort of `signal` is an error. */
export async function* watch(
  source: Source,
  request: Request,
  ended: AbortSignal,
  { timeoutMs, signal }: { timeoutMs?: number; signal?: AbortSignal },
): AsyncGenerator<Buffer> {
  const watcher = await Watcher.open(source, request, signal);
  onAbort(ended, () => watcher.close());
  try {
    for (let last: Buffer | undefined; !ended.aborted; ) {
      const answer = (await watcher.next(last && AbortSignal.timeout(timeoutMs as number))) ?? (last as Buffer);
      if (timeoutMs !== undefined) last = answer;
      yield answer;
    }
  } catch (error) {
    signal?.throwIfAborted();
    if (!watcher.isClosed) throw error;
  } finally {
    watcher.close();
  }
}
