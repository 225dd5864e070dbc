// The client and its transactions.

import { checkChoice, checkKeys, DatabaseError, misuse } from "./errors.js";
import { Answer, type InArgs, type InStatement, type IntMode, Request, type ResultSet, type Row, type Value } from "./format.js";
import * as library from "./library.js";
import { closed, type Pool } from "./pool.js";

const { RUN, WHOLE, NO_ROWS, SCRIPT, SHARED } = library;
const BEGINS = {
  write: library.BEGIN,
  read: library.BEGIN_READ_ONLY,
  deferred: library.BEGIN_DEFERRED,
  migration: library.BEGIN,
};

/**
 * "write" takes the write lock at once, "deferred" at the first write, and "read" never. "migration" is "write" on a session that
 * is closed afterwards: it allows PRAGMAs and temporary tables, runs without foreign keys, and checks them before its commit.
 */
export type TransactionMode = keyof typeof BEGINS;

export interface CallOptions {
  /** Ends the call with the signal's reason, unless it has had an effect or its outcome is unknown. */
  signal?: AbortSignal;
}

export interface TransactionOptions extends CallOptions {
  /** Default: "write". */
  mode?: TransactionMode;
}

export type ModeOrOptions = TransactionMode | TransactionOptions;

function transactionOptions(given: ModeOrOptions): { mode: TransactionMode; signal?: AbortSignal } {
  if (typeof given === "function") throw new TypeError("pass a function to runTransaction");
  const options = typeof given === "string" ? { mode: given } : given;
  checkKeys(options, "mode", "signal");
  const { mode = "write", signal } = options;
  checkChoice("mode", mode, Object.keys(BEGINS));
  return { mode, signal };
}

function signalOf(options?: CallOptions): AbortSignal | undefined {
  if (options !== undefined) checkKeys(options, "signal");
  return options?.signal;
}

/** What a client and a transaction have in common. */
export abstract class Executor {
  /** @internal */
  constructor(protected readonly intMode: IntMode) {}

  /** Runs one statement, and returns all its rows. */
  execute<R = Row>(sql: string, args?: InArgs, options?: CallOptions): Promise<ResultSet<R>>;
  execute<R = Value[]>(statement: InStatement & { rowMode: "array" }, options?: CallOptions): Promise<ResultSet<R>>;
  execute<R = Row>(statement: InStatement, options?: CallOptions): Promise<ResultSet<R>>;
  async execute(statement: InStatement, second?: InArgs | CallOptions, third?: CallOptions): Promise<ResultSet<unknown>> {
    const isText = typeof statement === "string";
    const request = new Request([isText ? { sql: statement, args: second as InArgs } : statement]);
    const answer = this.send(RUN, request, signalOf(isText ? third : (second as CallOptions)));
    return new Answer(answer instanceof Promise ? await answer : answer, this.intMode).result(request.rowModes[0]);
  }

  /** Runs a text with several statements. Outside a transaction it applies all of them or none. */
  async executeMultiple(sql: string, options?: CallOptions): Promise<void> {
    await this.send((this instanceof Client ? WHOLE : RUN) | SCRIPT | NO_ROWS, new Request([{ sql }]), signalOf(options));
  }

  /** @internal Only RUN can give an answer without a promise, which the caller must read before any `await`. */
  protected abstract send(how: number, request: Request, signal?: AbortSignal): Buffer | Promise<Buffer>;
}

/** One attempt of a transaction. After its end it sends nothing more, because the session may serve other callers. */
class Attempt {
  /** The errors by which the library has said that this attempt is lost. */
  readonly losses = new Set<unknown>();
  /** The rollback's report that the attempt may have read a commit which is lost. */
  lostBase?: DatabaseError;
  wasAborted = false;
  /** Whether the session is known to be outside a transaction. */
  isClean = false;
  #end?: Promise<void>;
  #forget?: () => void;
  /** The first error of a statement that was still running at the call of `commit`. */
  #unawaited?: DatabaseError;

  constructor(
    private readonly client: Client,
    private readonly session: library.Session,
    private readonly options: ReturnType<typeof transactionOptions>,
    private readonly onEnd?: (isClean: boolean) => void,
  ) {}

  get hasEnded(): boolean {
    return this.#end !== undefined;
  }

  async begin(): Promise<void> {
    const { mode, signal } = this.options;
    if (mode === "migration") this.session.checkForeignKeysAtCommit();
    await this.#request(BEGINS[mode], undefined, signal);
    signal?.throwIfAborted();
    this.#forget = library.onAbort(signal, () => this.rollback());
  }

  async send(how: number, request: Request, own?: AbortSignal): Promise<Buffer> {
    this.#checkOpen();
    const { mode, signal } = this.options;
    const either = own && signal ? AbortSignal.any([own, signal]) : (own ?? signal);
    try {
      return await this.#request(mode === "migration" ? how : how | SHARED, request, either);
    } catch (error) {
      if (this.hasEnded && error instanceof DatabaseError && !this.losses.has(error)) this.#unawaited ??= error;
      throw error;
    }
  }

  async commit(): Promise<void> {
    this.#checkOpen();
    // Without the signal, because a cancelled COMMIT has an unknown outcome.
    const committed = this.#request(library.COMMIT);
    await this.#endWith(committed.catch(() => this.session.request(library.ROLLBACK)));
    await committed.catch((error) => {
      if (this.losses.has(error)) this.#refuseUnawaited();
      throw error;
    });
  }

  #refuseUnawaited(): void {
    if (!this.#unawaited) return;
    const failure = `a statement has failed after the call of commit (${this.#unawaited.message})`;
    const message = `the transaction is rolled back, because ${failure}. What to do: await each statement`;
    throw new DatabaseError(message, "DQLITEPY_TRANSACTION_LOST", library.TRANSACTION_LOST);
  }

  /** Never fails: a session that cannot roll back is closed. */
  rollback(): Promise<void> {
    const noteLoss = (error: unknown) => {
      if (!(error instanceof DatabaseError) || error.libraryCode !== library.TRANSACTION_LOST) throw error;
      this.lostBase = error;
      this.losses.add(error);
    };
    return this.#end ?? this.#endWith(this.session.request(library.ROLLBACK).catch(noteLoss));
  }

  #endWith(last: Promise<unknown>): Promise<void> {
    const finish = (isClean: boolean) => {
      this.isClean = isClean && this.options.mode !== "migration";
      this.onEnd?.(this.isClean);
    };
    this.#forget?.();
    this.#end = last.then(
      () => finish(true),
      () => finish(false),
    );
    return this.#end;
  }

  #checkOpen(): void {
    if (this.hasEnded) {
      this.options.signal?.throwIfAborted();
      throw misuse("the transaction has ended; nothing has run");
    }
  }

  async #request(how: number, request?: Request, signal?: AbortSignal): Promise<Buffer> {
    if (this.client.closed) throw closed();
    try {
      return await this.session.request(how, request, signal);
    } catch (error) {
      this.wasAborted ||= signal?.aborted === true;
      if (error instanceof DatabaseError && error.libraryCode === library.TRANSACTION_LOST) this.losses.add(error);
      throw error;
    }
  }
}

// A transaction that nobody can end would keep the whole cluster's write lock.
const forgotten = new FinalizationRegistry<Attempt>((attempt) => attempt.rollback());

/** Runs statements in an attempt, and cannot end it. */
class Inside extends Executor {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(intMode: IntMode, attempt: Attempt) {
    super(intMode);
    this.#attempt = attempt;
  }

  /** @internal */
  protected send(how: number, request: Request, signal?: AbortSignal): Promise<Buffer> {
    return this.#attempt.send(how, request, signal);
  }
}

/** A transaction with a session of its own, which it keeps until `commit`, `rollback` or the abort of its signal. */
export class Transaction extends Inside {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(intMode: IntMode, attempt: Attempt) {
    super(intMode, attempt);
    this.#attempt = attempt;
    forgotten.register(this, attempt);
  }

  get closed(): boolean {
    return this.#attempt.hasEnded;
  }

  /** Ends the transaction, also if it fails. After "DQLITEPY_UNKNOWN" it may be committed. */
  commit(): Promise<void> {
    return this.#attempt.commit();
  }

  /** Does nothing after the transaction's end. Fails only if the transaction may have read a commit that is lost. */
  async rollback(): Promise<void> {
    const wasOpen = !this.closed;
    await this.#attempt.rollback();
    if (wasOpen && this.#attempt.lostBase) throw this.#attempt.lostBase;
  }

  /** The same as `rollback`. */
  close(): Promise<void> {
    return this.rollback();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.rollback();
  }
}

/** Concurrent requests may share a client. */
export class Client extends Executor {
  #isClosed = false;

  /** @internal Single calls have their own pool, so that the write lock's holder can make one while other transactions wait. */
  constructor(
    intMode: IntMode,
    private readonly calls: Pool,
    private readonly transactions: Pool,
    private readonly onClosed: () => void,
  ) {
    super(intMode);
  }

  get closed(): boolean {
    return this.#isClosed;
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
      const answer = new Answer(await this.send(WHOLE, request, signal), this.intMode);
      return request.rowModes.map((rowMode) => answer.result(rowMode));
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
    const session = await this.transactions.acquire(checked.signal);
    const attempt = new Attempt(this, session, checked, (isClean) => this.transactions.release(session, isClean));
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
    const session = await this.transactions.acquire(checked.signal);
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
      this.transactions.release(session, attempt?.isClean === true);
    }
  }

  /** Waits for running statements, fails those that have not begun, and rolls transactions back. The node keeps running. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all([this.calls.close(), this.transactions.close()]);
    this.onClosed();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** @internal */
  protected send(how: number, request: Request, signal?: AbortSignal): Buffer | Promise<Buffer> {
    // `close` also closes the pool, which then lends nothing.
    const session = how === RUN ? this.calls.take() : undefined;
    if (!session) return this.#sendQueued(how, request, signal);
    let answer: Buffer | Promise<Buffer> | undefined;
    try {
      answer = session.requestDirect(how | SHARED, request, signal);
      return answer instanceof Promise ? this.#releaseAfter(session, answer) : answer;
    } finally {
      if (!(answer instanceof Promise)) this.calls.release(session, true);
    }
  }

  async #sendQueued(how: number, request: Request, signal?: AbortSignal): Promise<Buffer> {
    const session = this.calls.take() ?? (await this.calls.acquire(signal));
    const answer = this.closed ? Promise.reject(closed()) : session.request(how | SHARED, request, signal);
    return await this.#releaseAfter(session, answer);
  }

  async #releaseAfter(session: library.Session, answer: Promise<Buffer>): Promise<Buffer> {
    try {
      return await answer;
    } finally {
      this.calls.release(session, true);
    }
  }
}

/** @internal */
export function checkClient(given: unknown): void {
  if (!(given instanceof Client)) throw new TypeError("the first argument must be the client itself, as in `await open(uri)`");
}
