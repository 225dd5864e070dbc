// A session of the library, and the rest of a long result.

import type { Request } from "./format.js";
import * as library from "./library.js";
import { type Completion, check, closeWithThread, declare, output, type Send, submit, succeeded } from "./library.js";

const [FOREIGN_KEYS_AT_COMMIT_STRICT, FOREIGN_KEYS_POOLED] = [4, 6];
const ROOM_SIZE = 64 * 1024;

const C = {
  open: declare("int dqlitepy_queue_session_open_uri(handle queue, uint64_t token, const char *uri)"),
  ownTestNode: declare("int dqlitepy_session_own_test_node(handle session)"),
  request: declare("int dqlitepy_queue_session_request(handle, uint64_t token, handle, int how, void *, uint64_t size)"),
  requestDirect: declare(
    "int dqlitepy_queue_session_request_direct(handle, uint64_t token, handle, int how, void *, uint64_t, void *, uint64_t)",
  ),
  close: declare("int dqlitepy_queue_session_close(handle queue, uint64_t token, handle session)"),
  closeNow: declare("int dqlitepy_session_close(handle session)"),
  setTimeout: declare("int dqlitepy_session_set_timeout(handle session, unsigned int ms)"),
  setForeignKeys: declare("int dqlitepy_session_set_foreign_keys(handle session, int mode)"),
  mayRepeat: declare("int dqlitepy_session_may_repeat(handle, unsigned int attempts, uint64_t ms, _Out_ int *repeat)"),
  usedCluster: declare("int dqlitepy_session_used_cluster(handle session, _Out_ void **id)"),
  setUsedCluster: declare("int dqlitepy_session_set_used_cluster(handle session, const char *id)"),
  nextRows: declare("int dqlitepy_queue_rows_answer(handle queue, uint64_t token, handle rows)"),
  closeRows: declare("int dqlitepy_queue_rows_close(handle queue, uint64_t token, handle rows)"),
};

/** Receives the size of a direct answer, and then its bytes. */
const room = Buffer.alloc(ROOM_SIZE);
const directAnswer = room.subarray(8);

/** Rows that the library still holds. */
export class Rows {
  hasMore = true;
  readonly #forget: () => void;
  #closing?: Promise<void>;

  constructor(private readonly handle: bigint) {
    this.#forget = closeWithThread("dqlitepy_rows_close", handle);
  }

  async next(signal?: AbortSignal): Promise<Buffer> {
    const done = succeeded(await submit((queue, token) => C.nextRows(queue, token, this.handle), signal), signal);
    this.hasMore = done.handle !== 0n;
    return done.content as Buffer;
  }

  /** Never fails: the rows are those of a read, and the session's next request reports a lost transaction. */
  close(): Promise<void> {
    this.#closing ??= submit((queue, token) => C.closeRows(queue, token, this.handle)).then(this.#forget);
    return this.#closing;
  }
}

/** The cluster that the sessions of one client have used. A new session accepts no other project's cluster at its addresses. */
export type UsedCluster = { id?: string };

export class Session {
  /** Whether a new leader lacks some of the session's PRAGMAs. */
  hasLostSettings = false;

  #isBound = false;
  #hasRun = false;
  readonly #handle: bigint;
  readonly #forget: () => void;

  private constructor(
    handle: bigint,
    private readonly cluster: UsedCluster,
  ) {
    this.#handle = handle;
    this.#forget = closeWithThread("dqlitepy_session_close", handle);
    check(C.ownTestNode(handle));
  }

  static async open(uri: string, cluster: UsedCluster, signal?: AbortSignal): Promise<Session> {
    return new Session(succeeded(await submit((queue, token) => C.open(queue, token, uri), signal), signal).handle, cluster);
  }

  /** Returns the handle for a call that may reach the cluster. */
  use(): bigint {
    if (!this.#isBound && this.cluster.id) check(C.setUsedCluster(this.#handle, this.cluster.id));
    return this.#handle;
  }

  async request(how: number, request?: Request, signal?: AbortSignal): Promise<Buffer> {
    return this.#answerOf(await submit(this.#sender(how, request), signal), signal);
  }

  /** Runs a read, and returns its first rows. The caller closes the others. */
  async requestFirst(how: number, request: Request, signal?: AbortSignal): Promise<[first: Buffer, others?: Rows]> {
    const done = await submit(this.#sender(how | library.FIRST_ROWS, request), signal);
    return [this.#answerOf(done, signal), done.handle ? new Rows(done.handle) : undefined];
  }

  /** Runs a statement outside transactions. The library may answer a SELECT at once, with bytes that the next call overwrites. */
  requestDirect(how: number, request: Request, signal?: AbortSignal): Buffer | Promise<Buffer> {
    if (!this.#hasRun || !library.mayAnswerDirectly()) return this.request(how, request, signal);
    const send: Send = (queue, token) =>
      C.requestDirect(queue, token, this.use(), how, request.bytes, request.size, room, ROOM_SIZE);
    const queued = library.submitDirect(send, room, signal);
    return queued ? this.#await(queued, signal) : directAnswer;
  }

  #sender(how: number, request?: Request): Send {
    return (queue, token) => C.request(queue, token, this.use(), how, request?.bytes ?? null, request?.size ?? 0);
  }

  async #await(queued: Promise<Completion>, signal?: AbortSignal): Promise<Buffer> {
    return this.#answerOf(await queued, signal);
  }

  #answerOf(done: Completion, signal?: AbortSignal): Buffer {
    if (!this.#isBound) this.#isBound = this.#shareCluster() && done.code === 0;
    this.#hasRun ||= done.code === 0;
    this.hasLostSettings ||= done.code === library.SETTINGS_LOST;
    return succeeded(done, signal).content as Buffer;
  }

  setTimeout(ms: number): void {
    check(C.setTimeout(this.#handle, ms));
  }

  checkForeignKeysAtCommit(): void {
    check(C.setForeignKeys(this.#handle, FOREIGN_KEYS_AT_COMMIT_STRICT));
  }

  /** Keeps DROP TABLE from deleting the rows of other tables, whatever `PRAGMA foreign_keys` has said. */
  forbidCascadingDrops(): void {
    check(C.setForeignKeys(this.#handle, FOREIGN_KEYS_POOLED));
  }

  /** Returns false if the session has no used cluster, or was closed during its request. */
  #shareCluster(): boolean {
    const out = [null];
    C.usedCluster(this.#handle, out);
    if (out[0]) this.cluster.id = library.takeText(out[0]);
    return Boolean(out[0]);
  }

  mayRepeat(attempts: number, elapsedMs: number): boolean {
    return output(C.mayRepeat, this.#handle, attempts, Math.ceil(elapsedMs)) === 1;
  }

  /** Runs after the session's earlier requests, and rolls back. */
  async close(): Promise<void> {
    succeeded(await submit((queue, token) => C.close(queue, token, this.#handle)));
    this.#forget();
  }

  /** Interrupts the session's requests, and blocks. */
  closeNow(): void {
    C.closeNow(this.#handle);
  }
}
