// Transactions, and their attempts.

import { checkChoice, checkKeys, closed, DatabaseError, misuse } from "./errors.js";
import { type CallOptions, Executor } from "./executor.js";
import type { IntMode, Request } from "./format.js";
import * as library from "./library.js";
import { asWriter } from "./pool.js";
import type { Rows, Session } from "./session.js";
import { onAbort, withEither } from "./waiting.js";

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

export interface TransactionOptions extends CallOptions {
  /** Default: "write". */
  mode?: TransactionMode;
}

export type ModeOrOptions = TransactionMode | TransactionOptions;

/** @internal */
export function transactionOptions(given: ModeOrOptions): { mode: TransactionMode; signal?: AbortSignal } {
  if (typeof given === "function") throw new TypeError("pass a function to runTransaction");
  const options = typeof given === "string" ? { mode: given } : given;
  checkKeys(options, "mode", "signal");
  const { mode = "write", signal } = options;
  checkChoice("mode", mode, Object.keys(BEGINS));
  return { mode, signal };
}

/** @internal One attempt of a transaction. After its end it sends nothing more, because the session may serve other callers. */
export class Attempt {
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
  /** The rows of the iterators that have not ended. */
  readonly #unread = new Set<Rows>();

  constructor(
    private readonly client: { readonly closed: boolean },
    private readonly session: Session,
    private readonly options: ReturnType<typeof transactionOptions>,
    private readonly onEnd?: (isClean: boolean) => void,
  ) {}

  get hasEnded(): boolean {
    return this.#end !== undefined;
  }

  get hasUnreadRows(): boolean {
    return this.#unread.size > 0;
  }

  async begin(): Promise<void> {
    const { mode, signal } = this.options;
    if (mode === "migration") this.session.checkForeignKeysAtCommit();
    const send = () => this.#watched(() => this.session.request(BEGINS[mode], undefined, signal), signal);
    await (BEGINS[mode] === library.BEGIN ? asWriter(send, signal) : send());
    signal?.throwIfAborted();
    this.#forget = onAbort(signal, () => this.rollback());
  }

  send(how: number, request: Request, own?: AbortSignal): Promise<Buffer> {
    return this.#call((signal) => this.session.request(how | this.#sharing, request, signal), own);
  }

  async *read(request: Request, own?: AbortSignal): AsyncGenerator<Buffer> {
    const [first, others] = await this.#call(
      (signal) => this.session.requestFirst(library.RUN | this.#sharing, request, signal),
      own,
    );
    if (others) this.#unread.add(others);
    if (this.hasEnded) this.#closeRows();
    try {
      yield first;
      while (others?.hasMore) yield await this.#call((signal) => others.next(signal), own);
    } finally {
      if (others && this.#unread.delete(others)) await others.close();
    }
  }

  get #sharing(): number {
    return this.options.mode === "migration" ? 0 : library.SHARED;
  }

  async #call<T>(start: (signal?: AbortSignal) => Promise<T>, own?: AbortSignal): Promise<T> {
    this.#checkOpen();
    try {
      return await withEither(own, this.options.signal, (signal) => this.#watched(() => start(signal), signal));
    } catch (error) {
      if (this.hasEnded && error instanceof DatabaseError && !this.losses.has(error)) this.#unawaited ??= error;
      throw error;
    }
  }

  /** The transaction's end would first receive all unread rows. */
  #closeRows(): void {
    for (const rows of this.#unread) rows.close();
    this.#unread.clear();
  }

  async commit(): Promise<void> {
    this.#checkOpen();
    this.#closeRows();
    // Without the signal, because a cancelled COMMIT has an unknown outcome.
    const committed = this.#watched(() => this.session.request(library.COMMIT));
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
    this.#closeRows();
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

  async #watched<T>(start: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    if (this.client.closed) throw closed();
    try {
      return await start();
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
export class Inside extends Executor {
  readonly #attempt: Attempt;

  /** @internal */
  constructor(intMode: IntMode, attempt: Attempt) {
    super(intMode, library.RUN);
    this.#attempt = attempt;
  }

  /** @internal */
  protected send(how: number, request: Request, signal?: AbortSignal): Promise<Buffer> {
    return this.#attempt.send(how, request, signal);
  }

  /** @internal The generator refers to this object, which thus is not collected while its iterator is in use. */
  async *read(request: Request, signal?: AbortSignal): AsyncGenerator<Buffer> {
    yield* this.#attempt.read(request, signal);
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

  /** Like `rollback`, but never fails, so a `finally` block need not await it. */
  close(): Promise<void> {
    return this.#attempt.rollback();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.rollback();
  }
}
