// Lends sessions, each to one caller at a time.

import { misuse } from "./errors.js";
import { onAbort, type Session } from "./library.js";

export const closed = () => misuse("the client is closed; nothing has run");

type Waiter = { resolve: () => void; reject: (reason: unknown) => void };

export class Pool {
  readonly #all = new Set<Session>();
  readonly #idle: Session[] = [];
  /** The callers that wait for a turn, oldest first. */
  readonly #waiting = new Set<Waiter>();
  /** Points at the oldest waiter. A new iterator would skip all deleted entries again, which takes quadratic time. */
  #line = this.#waiting.values();
  /** The sessions that are being opened or closed. */
  readonly #changes = new Set<Promise<unknown>>();
  #freeTurns: number;
  #isClosed = false;

  constructor(
    size: number,
    private readonly open: (signal?: AbortSignal) => Promise<Session>,
  ) {
    this.#freeTurns = size;
  }

  /** Returns a session if that needs no wait. */
  take(): Session | undefined {
    if (this.#isClosed || this.#freeTurns === 0 || this.#idle.length === 0) return undefined;
    this.#freeTurns--;
    return this.#idle.pop();
  }

  async acquire(signal?: AbortSignal): Promise<Session> {
    signal?.throwIfAborted();
    if (this.#isClosed) throw closed();
    if (this.#freeTurns > 0) this.#freeTurns--;
    else await this.#waitForTurn(signal);
    try {
      if (this.#isClosed) throw closed();
      return this.#idle.pop() ?? (await this.#track(this.#add(signal)));
    } catch (error) {
      this.#passTurn();
      throw error;
    }
  }

  /** `isClean` says that the session has no transaction and no state of its last user. */
  release(session: Session, isClean: boolean): void {
    if (isClean && !session.hasLostSettings) this.#idle.push(session);
    else this.#discard(session);
    this.#passTurn();
  }

  /** Waits for the statements that are running. */
  async close(): Promise<void> {
    this.#isClosed = true;
    for (const { reject } of this.#waiting) reject(closed());
    this.#waiting.clear();
    do {
      for (const session of this.#all) this.#discard(session);
      await Promise.allSettled(this.#changes);
    } while (this.#all.size + this.#changes.size > 0);
  }

  closeNow(): void {
    for (const session of this.#all) session.closeNow();
  }

  async #add(signal?: AbortSignal): Promise<Session> {
    const session = await this.open(signal);
    this.#all.add(session);
    if (this.#isClosed) throw closed();
    return session;
  }

  #discard(session: Session): void {
    if (this.#all.delete(session)) this.#track(session.close());
  }

  #track<T>(change: Promise<T>): Promise<T> {
    const forget = () => this.#changes.delete(change);
    this.#changes.add(change);
    change.then(forget, forget);
    return change;
  }

  async #waitForTurn(signal?: AbortSignal): Promise<void> {
    let forget: (() => void) | undefined;
    await new Promise<void>((resolve, reject) => {
      const waiter = { resolve, reject };
      // An iterator that does not advance keeps the set's old tables alive.
      if (this.#waiting.size === 0) this.#line = this.#waiting.values();
      this.#waiting.add(waiter);
      forget = onAbort(signal, () => this.#waiting.delete(waiter) && reject(signal?.reason));
    }).finally(() => forget?.());
  }

  #passTurn(): void {
    if (this.#waiting.size === 0) {
      this.#freeTurns++;
      return;
    }
    const oldest = this.#line.next().value as Waiter;
    this.#waiting.delete(oldest);
    oldest.resolve();
  }
}
