// Lets the nested transactions of one transaction take turns.
//
// Savepoints form a stack. If two of them overlapped, the rollback of one would also undo the other's writes, and those of the parent.

import { AsyncLocalStorage } from "node:async_hooks";
import { misuse } from "./errors.js";
import type { Executor } from "./executor.js";
import type { InStatement, ResultSet } from "./format.js";

/** The nested transactions within whose functions the caller runs, the innermost first. They may belong to several transactions. */
const surrounding = new AsyncLocalStorage<Level[]>();
let runningFunctions = 0;

async function within<T>(level: Level, work: (level: Level) => Promise<T>): Promise<T> {
  runningFunctions++;
  try {
    // The function may return a query of Drizzle, which runs only when it is awaited.
    return await surrounding.run([level, ...(surrounding.getStore() ?? [])], async () => await work(level));
  } finally {
    // While the storage is enabled, Node.js 20 makes all promises of the process slower.
    if (--runningFunctions === 0) surrounding.disable();
  }
}

const STALL_SECONDS = 10;
const STALLED =
  `the call has waited for a nested transaction that has run no statement for ${STALL_SECONDS} s, and may itself wait for the call; ` +
  "nothing has run. What to do: await the call before that transaction begins, or make it from within its function";

/**
 * Fails the waiting calls of a transaction that makes no progress, because it holds the whole cluster's write lock. A nested
 * function may await a call that waits for that function's end, and JavaScript does not tell who awaits a promise.
 */
class Progress {
  readonly #failures = new Set<() => void>();
  #running = 0;
  #timer?: NodeJS.Timeout;

  async during<T>(statement: Promise<T>): Promise<T> {
    this.#running++;
    this.#restart();
    try {
      return await statement;
    } finally {
      this.#running--;
      this.#restart();
    }
  }

  /** Returns a function that removes `fail`. */
  onStall(fail: () => void): () => void {
    // Further calls are no progress.
    if (this.#failures.add(fail).size === 1) this.#restart();
    return () => {
      if (this.#failures.delete(fail) && this.#failures.size === 0) this.#restart();
    };
  }

  #restart(): void {
    clearTimeout(this.#timer);
    if (this.#running > 0 || this.#failures.size === 0) return;
    this.#timer = setTimeout(() => this.#failures.forEach((fail) => void fail()), STALL_SECONDS * 1000);
  }
}

/** A transaction, or a nested one. */
export class Level {
  readonly depth: number;
  #hasEnded = false;
  /** The nested transaction that has the turn. */
  #child?: Level;
  /** Starts the calls that wait for their turn, oldest first. */
  readonly #waiting = new Set<() => void>();
  readonly #progress: Progress;

  constructor(
    private readonly executor: Executor,
    private readonly parent?: Level,
  ) {
    this.depth = parent ? parent.depth + 1 : 0;
    this.#progress = parent ? parent.#progress : new Progress();
  }

  execute(statement: InStatement): Promise<ResultSet<unknown>> {
    return this.#ofCaller().#inTurn(() => this.#progress.during(this.executor.execute(statement)));
  }

  /** Runs `work` inside a savepoint. Meanwhile only the calls from within `work` run. */
  nest<T>(work: (level: Level) => Promise<T>): Promise<T> {
    const parent = this.#ofCaller();
    return parent.#inTurn(async () => {
      parent.#child = new Level(this.executor, parent);
      try {
        return await parent.#child.#inSavepoint(work);
      } finally {
        parent.#child = undefined;
        for (const resume of parent.#waiting) {
          if (parent.#child) break;
          resume();
        }
      }
    });
  }

  /** Waits for the calls that were made until now, so that a commit contains no half of a nested transaction. Later ones fail. */
  end(): Promise<void> {
    const end = async () => {
      this.#hasEnded = true;
    };
    return this.#inTurn(end, false);
  }

  async #inSavepoint<T>(work: (level: Level) => Promise<T>): Promise<T> {
    const name = `drizzle_${this.depth}`;
    await this.#progress.during(this.executor.execute(`SAVEPOINT ${name}`));
    try {
      const result = await within(this, work).finally(() => this.end());
      await this.#progress.during(this.executor.execute(`RELEASE ${name}`));
      return result;
    } catch (error) {
      await this.#progress.during(this.executor.executeMultiple(`ROLLBACK TO ${name}; RELEASE ${name}`));
      throw error;
    }
  }

  /** A call from within a nested function belongs to that function, even on an outer `tx`. It would otherwise wait for itself. */
  #ofCaller(): Level {
    const inner = this.#child && surrounding.getStore()?.find((it) => !it.#hasEnded && it.#isInside(this));
    return inner ?? this;
  }

  #isInside(outer: Level): boolean {
    return this.parent !== undefined && (this.parent === outer || this.parent.#isInside(outer));
  }

  /** A statement keeps the turn only while it is submitted, because the session runs its requests in order. */
  #inTurn<T>(start: () => Promise<T>, mayStall = true): Promise<T> {
    const checked = async () => {
      if (this.#hasEnded) throw misuse("the transaction has ended; nothing has run");
      return await start();
    };
    if (!this.#child) return checked();
    return new Promise((resolve) => {
      const leave = (outcome: () => Promise<T>) => {
        this.#waiting.delete(resume);
        forget?.();
        resolve(outcome());
      };
      const resume = () => leave(checked);
      const forget = mayStall ? this.#progress.onStall(() => leave(() => Promise.reject(misuse(STALLED)))) : undefined;
      this.#waiting.add(resume);
    });
  }
}
