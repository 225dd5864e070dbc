// Lends sessions, each to one caller at a time.

import { closed } from "./errors.js";
import type { Session } from "./session.js";
import { onAbort } from "./waiting.js";

/** Each kind of call takes its own turns, so that neither a read nor the write lock's holder queues behind waiting writers. */
export type Kind = "read" | "write" | "readTransaction" | "writeTransaction";

type Waiter = { resolve: () => void; reject: (reason: unknown) => void };

/** Admits a number of callers at once, in the order of their arrival. */
class Turns {
  /** The callers that wait for a turn, oldest first. */
  readonly #waiting = new Set<Waiter>();
  /** Points at the oldest waiter. A new iterator would skip all deleted entries again, which takes quadratic time. */
  #line = this.#waiting.values();

  constructor(private free: number) {}

  take(): boolean {
    if (this.free === 0) return false;
    this.free--;
    return true;
  }

  async wait(signal?: AbortSignal): Promise<void> {
    let forget: (() => void) | undefined;
    await new Promise<void>((resolve, reject) => {
      const waiter = { resolve, reject };
      // An iterator that does not advance keeps the set's old tables alive.
      if (this.#waiting.size === 0) this.#line = this.#waiting.values();
      this.#waiting.add(waiter);
      forget = onAbort(signal, () => this.#waiting.delete(waiter) && reject(signal?.reason));
    }).finally(() => forget?.());
  }

  pass(): void {
    if (this.#waiting.size === 0) {
      this.free++;
      return;
    }
    const oldest = this.#line.next().value as Waiter;
    this.#waiting.delete(oldest);
    oldest.resolve();
  }

  close(): void {
    for (const { reject } of this.#waiting) reject(closed());
    this.#waiting.clear();
  }
}

/** The library runs 64 requests outside transactions at once. Those that wait for a write lock must leave some to the others. */
const writers = new Turns(56);

/** Runs a request that may wait for a write lock. All clients share these turns. */
export async function asWriter<T>(send: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  signal?.throwIfAborted();
  if (!writers.take()) await writers.wait(signal);
  try {
    return await send();
  } finally {
    writers.pass();
  }
}

export class Pool {
  readonly #all = new Set<Session>();
  readonly #idle: Session[] = [];
  /** The sessions that are being opened or closed. */
  readonly #changes = new Set<Promise<unknown>>();
  readonly #turns: Record<Kind, Turns>;
  readonly #mostIdle: number;
  #isClosed = false;

  constructor(
    size: number,
    private readonly open: (signal?: AbortSignal) => Promise<Session>,
  ) {
    const turns = () => new Turns(size);
    this.#turns = { read: turns(), write: turns(), readTransaction: turns(), writeTransaction: turns() };
    this.#mostIdle = size * Object.keys(this.#turns).length;
  }

  /** Returns a session if that needs no wait. */
  take(kind: Kind): Session | undefined {
    return !this.#isClosed && this.#idle.length > 0 && this.#turns[kind].take() ? this.#idle.pop() : undefined;
  }

  async acquire(kind: Kind, signal?: AbortSignal): Promise<Session> {
    signal?.throwIfAborted();
    if (this.#isClosed) throw closed();
    const turns = this.#turns[kind];
    if (!turns.take()) await turns.wait(signal);
    try {
      if (this.#isClosed) throw closed();
      return this.#idle.pop() ?? (await this.#track(this.#add(signal)));
    } catch (error) {
      turns.pass();
      throw error;
    }
  }

  release(kind: Kind, session: Session, isClean: boolean): void {
    this.takeBack(session, isClean);
    this.endTurn(kind);
  }

  /** `isClean` says that the session has no transaction and no state of its last user. */
  takeBack(session: Session, isClean: boolean): void {
    if (isClean && !session.hasLostSettings && this.#idle.length < this.#mostIdle) this.#idle.push(session);
    else this.#discard(session);
  }

  endTurn(kind: Kind): void {
    this.#turns[kind].pass();
  }

  /** Waits for the statements that are running. */
  async close(): Promise<void> {
    this.#isClosed = true;
    for (const turns of Object.values(this.#turns)) turns.close();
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
}
