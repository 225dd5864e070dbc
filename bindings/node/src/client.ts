// The client.

import { performance } from "node:perf_hooks";
import * as cluster from "./cluster.js";
import { checkKeys, checkMilliseconds, closed, DatabaseError } from "./errors.js";
import { type CallOptions, Executor, optionsOf, requestOf, signalOf } from "./executor.js";
import type { InArgs, InStatement, IntMode, ResultSet, Row, Value } from "./format.js";
import { Request, readResult, readResults } from "./format.js";
import { type Held, hold } from "./lease.js";
import { isRead, RUN, SHARED, WHOLE } from "./library.js";
import { asWriter, type Kind, Pool } from "./pool.js";
import type { Session } from "./session.js";
import type { Source } from "./source.js";
import { Attempt, Inside, type ModeOrOptions, Transaction, type TransactionMode, transactionOptions } from "./transaction.js";
import { endable, watch } from "./watch.js";

export type Lease = Held<Client>;

export interface LeaseOptions extends CallOptions {
  /** How long others wait after the last renewal. It should be well above the duration of an election. Default: 10,000. */
  lengthMs?: number;
}

export interface WatchOptions extends CallOptions {
  /** The same rows are yielded again after so many milliseconds without a change. Default: never. */
  timeoutMs?: number;
}

const kindOf = (mode: TransactionMode): Kind => (mode === "read" ? "readTransaction" : "writeTransaction");

/** Concurrent requests may share a client. */
export class Client extends Executor {
  readonly #pool: Pool;
  readonly #source: Source;
  #closing?: Promise<void>;

  /** @internal The client is in `all` until it is closed. */
  constructor(
    intMode: IntMode,
    private readonly concurrency: number,
    source: Source,
    private readonly all: Set<Client>,
  ) {
    super(intMode, WHOLE);
    this.#source = source;
    this.#pool = new Pool(concurrency, (signal) => source.connect(signal));
    all.add(this);
  }

  get closed(): boolean {
    return this.#closing !== undefined;
  }

  /** Runs statements as one transaction: all or none, and once across a change of the leader. */
  async batch<R = Row>(
    statements: readonly (InStatement | readonly [string, InArgs?])[],
    options: ModeOrOptions = {},
  ): Promise<ResultSet<R>[]> {
    if (!Array.isArray(statements)) throw new TypeError("the statements must be in an array");
    const all = statements.map((it) => (Array.isArray(it) ? { sql: it[0], args: it[1] } : it));
    const { mode, signal } = transactionOptions(options);
    if (mode === "write" || mode === "deferred") {
      const request = new Request(all);
      return await readResults(await this.send(WHOLE, request, signal), this.intMode, request.rowModes);
    }
    return await this.runTransaction(async (tx) => {
      const results: ResultSet<R>[] = [];
      for (const statement of all) results.push(await tx.execute(statement));
      return results;
    }, options);
  }

  /** Begins a transaction, which is not repeated. */
  async transaction(options: ModeOrOptions = {}): Promise<Transaction> {
    const checked = transactionOptions(options);
    const kind = kindOf(checked.mode);
    const session = await this.#pool.acquire(kind, checked.signal);
    const attempt = new Attempt(this, session, checked, (isClean) => this.#pool.release(kind, session, isClean));
    await attempt.begin().catch(async (error) => {
      await attempt.rollback();
      throw error;
    });
    return new Transaction(this.intMode, attempt);
  }

  /**
   * Commits when `work` succeeds, and otherwise rolls back. If a change of the leader loses the transaction, `work` runs again,
   * so it must have no other effects. An unknown outcome is never repeated.
   */
  async runTransaction<T>(work: (tx: Executor) => Promise<T>, options: ModeOrOptions = {}): Promise<T> {
    const checked = transactionOptions(options);
    const kind = kindOf(checked.mode);
    const session = await this.#pool.acquire(kind, checked.signal);
    const began = performance.now();
    let attempt: Attempt | undefined;
    try {
      for (let attempts = 1; ; attempts++) {
        attempt = new Attempt(this, session, checked);
        try {
          await attempt.begin();
          const result = await work(new Inside(this.intMode, attempt));
          await attempt.commit();
          return result;
        } catch (own) {
          await attempt.rollback();
          const lostBase = checked.signal?.aborted ? undefined : attempt.lostBase;
          const error = lostBase ? Object.assign(lostBase, { cause: own }) : own;
          const isLost = attempt.losses.has(DatabaseError.find(error)) && !attempt.wasAborted && !session.hasLostSettings;
          if (!isLost || this.closed || !session.mayRepeat(attempts, performance.now() - began)) throw error;
        }
      }
    } finally {
      this.#pool.release(kind, session, attempt?.isClean === true);
    }
  }

  /**
   * Yields the result of a SELECT at once, and again whenever its rows differ. It misses no lasting change, but may skip states in
   * between. It ends when the client is closed, and fails with "DQLITEPY_NOLEADER" if no leader answers for the URI's timeout.
   */
  watch<R = Row>(sql: string, args?: InArgs, options?: WatchOptions): AsyncGenerator<ResultSet<R>, void>;
  watch<R = Value[]>(statement: InStatement & { rowMode: "array" }, options?: WatchOptions): AsyncGenerator<ResultSet<R>, void>;
  watch<R = Row>(statement: InStatement, options?: WatchOptions): AsyncGenerator<ResultSet<R>, void>;
  watch(statement: InStatement, second?: InArgs | WatchOptions, third?: WatchOptions): AsyncGenerator<ResultSet<unknown>, void> {
    const [request, options = {}] = [requestOf(statement, second), optionsOf(statement, second, third)];
    checkKeys(options, "timeoutMs", "signal");
    if (options.timeoutMs !== undefined) checkMilliseconds("timeoutMs", options.timeoutMs);
    return endable((ended) => this.#results(watch(this.#source, request, ended, options), request));
  }

  async *#results(answers: AsyncIterable<Buffer>, request: Request): AsyncGenerator<ResultSet<unknown>, void> {
    for await (const answer of answers) yield readResult(answer, this.intMode, request.rowModes[0]);
  }

  /** Waits for the lease, also while there is no leader, and renews it until its release. The signal limits only that wait. */
  async holdLease(name: string, options: LeaseOptions = {}): Promise<Lease> {
    checkKeys(options, "lengthMs", "signal");
    const { lengthMs = 10_000, signal } = options;
    return await hold(
      this.#source,
      name,
      lengthMs,
      signal,
      (fenced) => new Client(this.intMode, this.concurrency, fenced, this.all),
    );
  }

  /**
   * Waits until this host's node is a member that knows the leader and has caught up. If the node has said why it is not ready, an
   * abort fails with that error, whose `cause` is the signal's reason. Without a node, it waits until a read succeeds.
   */
  async ready(options?: CallOptions): Promise<void> {
    await cluster.awaitReady(this.#source, signalOf(options));
  }

  /** Returns the leader's address. Fails with "DQLITEPY_NOLEADER" if it finds none within 10 s. */
  async leader(options?: CallOptions): Promise<string> {
    return await cluster.leader(this.#source, signalOf(options));
  }

  /** Asks the leader for the cluster's members. */
  async members(options?: CallOptions): Promise<cluster.Member[]> {
    return await cluster.members(this.#source, signalOf(options));
  }

  /** Returns the metrics of this host's node in Prometheus' text format. It needs no majority, but a node. */
  async metrics(options?: CallOptions): Promise<string> {
    return await cluster.metrics(this.#source, signalOf(options));
  }

  /** Writes one state of the database to a file that any SQLite can open. It replaces an older file only with a complete one. */
  async dump(path: string, options?: CallOptions): Promise<void> {
    await cluster.dump(this.#source, path, signalOf(options));
  }

  /**
   * Waits for running statements, fails other calls, rolls transactions back, ends watchers and releases leases. The node keeps
   * running, unless it is on port 0 and this was its last client.
   */
  close(): Promise<void> {
    this.#closing ??= this.#source.close(this.#pool.close()).finally(() => this.all.delete(this));
    return this.#closing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal Interrupts the pool's sessions, and blocks. */
  closeNow(): void {
    this.#pool.closeNow();
  }

  /** @internal */
  protected send(how: number, request: Request, signal?: AbortSignal): Buffer | Promise<Buffer> {
    if (how !== RUN || !isRead(request.sql)) return this.#sendQueued("write", how, request, signal);
    // `close` also closes the pool, which then lends nothing.
    const session = this.#pool.take("read");
    if (!session) return this.#sendQueued("read", how, request, signal);
    let answer: Buffer | Promise<Buffer> | undefined;
    try {
      answer = session.requestDirect(how | SHARED, request, signal);
      return answer instanceof Promise ? this.#releaseAfter("read", session, answer) : answer;
    } finally {
      if (!(answer instanceof Promise)) this.#pool.release("read", session, true);
    }
  }

  /**
   * @internal A transaction frees its session when it is aborted or forgotten. The turn ends with the first rows, because loops
   * whose bodies need a turn would otherwise wait for each other.
   */
  protected async *read(request: Request, signal?: AbortSignal): AsyncGenerator<Buffer> {
    const session = await this.#pool.acquire("read", signal);
    const attempt = new Attempt(this, session, { mode: "read", signal }, (isClean) => this.#pool.takeBack(session, isClean));
    const tx = new Transaction(this.intMode, attempt);
    const answers = tx.read(request);
    try {
      let first: IteratorResult<Buffer>;
      // No closure may refer to `tx` or `answers`. The attempt's callback would share its scope, and so prevent their collection.
      try {
        await attempt.begin();
        first = await answers.next();
        if (!attempt.hasUnreadRows) await tx.rollback();
      } finally {
        this.#pool.endTurn("read");
      }
      yield first.value;
      yield* answers;
    } finally {
      await tx.rollback();
    }
  }

  async #sendQueued(kind: Kind, how: number, request: Request, signal?: AbortSignal): Promise<Buffer> {
    const session = this.#pool.take(kind) ?? (await this.#pool.acquire(kind, signal));
    const send = () => (this.closed ? Promise.reject(closed()) : session.request(how | SHARED, request, signal));
    return await this.#releaseAfter(kind, session, kind === "write" ? asWriter(send, signal) : send());
  }

  async #releaseAfter(kind: Kind, session: Session, answer: Promise<Buffer>): Promise<Buffer> {
    try {
      return await answer;
    } finally {
      this.#pool.release(kind, session, true);
    }
  }
}

/** @internal */
export function checkClient(given: unknown): void {
  if (!(given instanceof Client)) throw new TypeError("the first argument must be the client itself, as in `await open(uri)`");
}
