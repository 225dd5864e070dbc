// Lets the nested transactions of one transaction take turns.
//
// Savepoints form a stack. If two of them overlapped, the rollback of one would also undo the other's writes, and those of the parent.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Executor } from "./client.js";
import { misuse } from "./errors.js";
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

/** A transaction, or a nested one. */
export class Level {
  readonly depth: number;
  #hasEnded = false;
  /** The nested transaction that has the turn. */
  #child?: Level;
  readonly #waiting: (() => void)[] = [];

  constructor(
    private readonly executor: Executor,
    private readonly parent?: Level,
  ) {
    this.depth = parent ? parent.depth + 1 : 0;
  }

  execute(statement: InStatement): Promise<ResultSet<unknown>> {
    return this.#ofCaller().#inTurn(() => this.executor.execute(statement));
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
        while (!parent.#child && parent.#waiting.length > 0) parent.#waiting.shift()?.();
      }
    });
  }

  /** Waits for the calls that were made until now, so that a commit contains no half of a nested transaction. Later ones fail. */
  end(): Promise<void> {
    return this.#inTurn(async () => {
      this.#hasEnded = true;
    });
  }

  async #inSavepoint<T>(work: (level: Level) => Promise<T>): Promise<T> {
    const name = `drizzle_${this.depth}`;
    await this.executor.execute(`SAVEPOINT ${name}`);
    try {
      const result = await within(this, work).finally(() => this.end());
      await this.executor.execute(`RELEASE ${name}`);
      return result;
    } catch (error) {
      await this.executor.executeMultiple(`ROLLBACK TO ${name}; RELEASE ${name}`);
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
  #inTurn<T>(start: () => Promise<T>): Promise<T> {
    const checked = async () => {
      if (this.#hasEnded) throw misuse("the transaction has ended; nothing has run");
      return await start();
    };
    return this.#child ? new Promise((resolve) => this.#waiting.push(() => resolve(checked()))) : checked();
  }
}
