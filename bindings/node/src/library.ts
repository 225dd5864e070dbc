// Calls the C library. Whatever can wait runs on its queue, whose descriptor wakes the event loop.

import { performance } from "node:perf_hooks";
import { promisify } from "node:util";
import { isMainThread } from "node:worker_threads";
import { DatabaseError } from "./errors.js";
import type { Request } from "./format.js";
import { canWatchDescriptors, koffi, library } from "./native.js";

export const [RUN, WHOLE, BEGIN, BEGIN_DEFERRED, BEGIN_READ_ONLY, COMMIT, ROLLBACK] = [0, 1, 2, 3, 4, 5, 6];
export const [NO_ROWS, SCRIPT, SHARED] = [16, 64, 128];
export const [TRANSACTION_LOST, INTERRUPTED, SETTINGS_LOST] = [103, 104, 106];
const FOREIGN_KEYS_AT_COMMIT_STRICT = 4;
const QUEUE_CAPACITY = 2 ** 20;
// The layout of dqlitepy_completion.
const [TOKEN, CODE, SQLITE_CODE, MESSAGE, HANDLE, TAIL, COMPLETION_SIZE] = [0, 8, 12, 16, 24, 48, 56];
const COMPLETIONS = 64;
/** For so long after a turn of the event loop, calls may return without another. */
const SLICE_MS = 2;
const ROOM_SIZE = 64 * 1024;

const declare = (declaration: string) => library.func(declaration.replaceAll("handle", "uint64_t"));
const C = {
  queueOpen: declare("int dqlitepy_queue_open(uint64_t capacity, _Out_ handle *queue)"),
  queueFd: declare("int dqlitepy_queue_fd(handle queue, _Out_ int *fd)"),
  poll: declare("int dqlitepy_queue_poll(handle queue, void *completions, uint64_t max, void *count)"),
  cancel: declare("int dqlitepy_queue_cancel(handle queue, uint64_t token)"),
  open: declare("int dqlitepy_queue_session_open_uri(handle queue, uint64_t token, const char *uri)"),
  absoluteUri: declare("int dqlitepy_absolute_uri(const char *uri, _Out_ void **absolute)"),
  request: declare("int dqlitepy_queue_session_request(handle, uint64_t token, handle, int how, void *, uint64_t size)"),
  requestDirect: declare(
    "int dqlitepy_queue_session_request_direct(handle, uint64_t token, handle, int how, void *, uint64_t, void *, uint64_t)",
  ),
  close: declare("int dqlitepy_queue_session_close(handle queue, uint64_t token, handle session)"),
  closeNow: declare("int dqlitepy_session_close(handle session)"),
  setForeignKeys: declare("int dqlitepy_session_set_foreign_keys(handle session, int mode)"),
  mayRepeat: declare("int dqlitepy_session_may_repeat(handle, unsigned int attempts, uint64_t ms, _Out_ int *repeat)"),
  usedCluster: declare("int dqlitepy_session_used_cluster(handle session, _Out_ void **id)"),
  setUsedCluster: declare("int dqlitepy_session_set_used_cluster(handle session, const char *id)"),
  printWarnings: declare("int dqlitepy_print_warnings(int is_reserved)"),
  shutdown: declare("int dqlitepy_shutdown()"),
  lastError: declare("void *dqlitepy_last_error()"),
  codeName: declare("const char *dqlitepy_code_name(int code)"),
  sqliteCodeName: declare("const char *dqlitepy_sqlite_code_name(int code)"),
  free: declare("void dqlitepy_free(void *memory)"),
  copy: declare("void memcpy(void *target, void *source, size_t size)"),
};

interface Completion {
  code: number;
  sqliteCode: number;
  /** The answer, or the error's message. */
  content: Buffer | string;
  handle: bigint;
  tail: number;
}

function failure(code: number, message: string, sqliteCode = 0, statementIndex?: number): DatabaseError {
  return new DatabaseError(message, C.sqliteCodeName(sqliteCode) ?? C.codeName(code), code, statementIndex);
}

function takeText(pointer: bigint): string {
  const text = pointer ? koffi.decode(pointer, "char", -1) : "there is no memory for the error's message";
  C.free(pointer);
  return text;
}

function takeBytes(pointer: bigint, size: number): Buffer {
  const bytes = Buffer.allocUnsafe(size);
  if (pointer) {
    C.copy(bytes, pointer, size);
    C.free(pointer);
  }
  return bytes;
}

function check(code: number): void {
  if (code !== 0) throw failure(code, takeText(C.lastError()));
}

function output<T>(call: (...values: unknown[]) => number, ...values: unknown[]): T {
  const out = [0];
  check(call(...values, out));
  return out[0] as T;
}

/** Returns a URI that keeps its meaning after a chdir. */
export function absoluteUri(uri: string): string {
  const out = [null];
  check(C.absoluteUri(uri, out));
  return takeText(out[0] as unknown as bigint);
}

/** A terminated worker thread runs no more JavaScript, so Node.js itself must call the functions that close its handles. */
const hooks = isMainThread
  ? undefined
  : {
      add: koffi.load(null).func("int napi_add_env_cleanup_hook(void *env, void *close, uint64_t handle)"),
      remove: koffi.load(null).func("int napi_remove_env_cleanup_hook(void *env, void *close, uint64_t handle)"),
      closeQueue: library.symbol("dqlitepy_queue_close"),
      closeSession: library.symbol("dqlitepy_session_close"),
    };

// Node.js keeps descriptor 2 for stderr, although it sets FD_CLOEXEC there.
check(C.printWarnings(1));

const queue = output<bigint>(C.queueOpen, QUEUE_CAPACITY);
hooks?.add(koffi.node.env, hooks.closeQueue, queue);
const pending = new Map<number, (completion: Completion) => void>();
const [completions, count] = [Buffer.alloc(COMPLETIONS * COMPLETION_SIZE), Buffer.alloc(8)];
/** Receives the size of a direct answer, and then its bytes. */
const room = Buffer.alloc(ROOM_SIZE);
const directAnswer = room.subarray(8);
let lastToken = 0;
let sliceEnd = 0;

function poll(): number {
  check(C.poll(queue, completions, COMPLETIONS, count));
  return count.readUInt32LE();
}

/** Reads the completion at this offset of the last poll, and frees its message. */
function take(at: number): Completion {
  const [code, message] = [completions.readInt32LE(at + CODE), completions.readBigUInt64LE(at + MESSAGE)];
  const tail = completions.readUIntLE(at + TAIL, 6);
  return {
    code,
    sqliteCode: completions.readInt32LE(at + SQLITE_CODE),
    content: code === 0 ? takeBytes(message, tail) : takeText(message),
    handle: completions.readBigUInt64LE(at + HANDLE),
    tail,
  };
}

function collect(): void {
  for (let at = 0, end = poll() * COMPLETION_SIZE; at < end; at += COMPLETION_SIZE) {
    const token = completions.readUIntLE(at + TOKEN, 6);
    pending.get(token)?.(take(at));
    pending.delete(token);
  }
  sliceEnd = performance.now() + SLICE_MS;
  // Only a call that is under way keeps the process alive.
  if (pending.size === 0) poller.unref();
}

/** Polls the queue in Bun and in worker threads. koffi aborts the process if a descriptor wakes a terminating worker. */
function timer(): { ref(): void; unref(): void } {
  let interval: NodeJS.Timeout | undefined;
  return {
    ref: () => {
      interval = setInterval(collect, 1);
    },
    unref: () => clearInterval(interval),
  };
}

const poller =
  isMainThread && canWatchDescriptors ? koffi.node.poll(output(C.queueFd, queue), { readable: true }, collect) : timer();
poller.unref();

const reactions = new WeakMap<AbortSignal, Set<() => void>>();

/** Registers `react`, and returns a function that removes it. All share a listener, as Node.js warns of over ten. */
export function onAbort(signal: AbortSignal | undefined, react: () => void): (() => void) | undefined {
  if (!signal) return undefined;
  const all = reactions.get(signal) ?? new Set();
  if (!reactions.has(signal)) {
    reactions.set(signal, all);
    signal.addEventListener("abort", () => all.forEach((it) => void it()), { once: true });
  }
  all.add(react);
  return () => all.delete(react);
}

/** Submits at once, so requests on a session run in the order of their calls. */
function submit(send: (token: number) => number, signal?: AbortSignal): Promise<Completion> {
  signal?.throwIfAborted();
  check(send(++lastToken));
  return completionOf(lastToken, signal);
}

function completionOf(token: number, signal?: AbortSignal): Promise<Completion> {
  if (pending.size === 0) poller.ref();
  const done = new Promise<Completion>((resolve) => pending.set(token, resolve));
  return signal ? done.finally(onAbort(signal, () => C.cancel(queue, token))) : done;
}

/** Is called after an `await`, so that an error's stack shows the user's call. */
function succeeded(done: Completion, signal?: AbortSignal): Completion {
  if (done.code === 0) return done;
  // Only these codes give way to the signal's reason. An unknown outcome must not look like a call without effect.
  if (done.code === INTERRUPTED || done.code === TRANSACTION_LOST) signal?.throwIfAborted();
  throw failure(done.code, done.content as string, done.sqliteCode, done.tail > 0 ? done.tail - 1 : undefined);
}

/** The cluster that the sessions of one client have used. A new session accepts no other project's cluster at its addresses. */
export type UsedCluster = { id?: string };

export class Session {
  /** Whether a new leader lacks some of the session's PRAGMAs. */
  hasLostSettings = false;

  #isBound = false;
  #hasRun = false;

  private constructor(
    private readonly handle: bigint,
    private readonly cluster: UsedCluster,
  ) {
    hooks?.add(koffi.node.env, hooks.closeSession, handle);
  }

  static async open(uri: string, cluster: UsedCluster, signal?: AbortSignal): Promise<Session> {
    return new Session(succeeded(await submit((token) => C.open(queue, token, uri), signal), signal).handle, cluster);
  }

  async request(how: number, request?: Request, signal?: AbortSignal): Promise<Buffer> {
    const send = (token: number) => C.request(queue, token, this.handle, how, request?.bytes ?? null, request?.size ?? 0);
    this.#followCluster();
    return this.#answerOf(await submit(send, signal), signal);
  }

  /** Runs a statement outside transactions. The library may answer a SELECT at once, with bytes that the next call overwrites. */
  requestDirect(how: number, request: Request, signal?: AbortSignal): Buffer | Promise<Buffer> {
    if (!this.#hasRun || pending.size > 0 || performance.now() >= sliceEnd) return this.request(how, request, signal);
    this.#followCluster();
    signal?.throwIfAborted();
    check(C.requestDirect(queue, ++lastToken, this.handle, how, request.bytes, request.size, room, ROOM_SIZE));
    return room.readUInt32LE() > 0 ? directAnswer : this.#await(lastToken, signal);
  }

  async #await(token: number, signal?: AbortSignal): Promise<Buffer> {
    return this.#answerOf(await completionOf(token, signal), signal);
  }

  #followCluster(): void {
    if (!this.#isBound && this.cluster.id) check(C.setUsedCluster(this.handle, this.cluster.id));
  }

  #answerOf(done: Completion, signal?: AbortSignal): Buffer {
    if (!this.#isBound) this.#isBound = this.#shareCluster() && done.code === 0;
    this.#hasRun ||= done.code === 0;
    this.hasLostSettings ||= done.code === SETTINGS_LOST;
    return succeeded(done, signal).content as Buffer;
  }

  checkForeignKeysAtCommit(): void {
    check(C.setForeignKeys(this.handle, FOREIGN_KEYS_AT_COMMIT_STRICT));
  }

  /** Returns false if the session has no used cluster, or was closed during its request. */
  #shareCluster(): boolean {
    const out = [null];
    C.usedCluster(this.handle, out);
    if (out[0]) this.cluster.id = takeText(out[0]);
    return Boolean(out[0]);
  }

  mayRepeat(attempts: number, elapsedMs: number): boolean {
    return output(C.mayRepeat, this.handle, attempts, Math.ceil(elapsedMs)) === 1;
  }

  /** Runs after the session's earlier requests, and rolls back. */
  async close(): Promise<void> {
    succeeded(await submit((token) => C.close(queue, token, this.handle)));
    hooks?.remove(koffi.node.env, hooks.closeSession, this.handle);
  }

  /** Interrupts the session's requests, and blocks. */
  closeNow(): void {
    C.closeNow(this.handle);
  }
}

export async function stopNodes(): Promise<void> {
  // The message belongs to the thread that has made the call.
  const code = await promisify(C.shutdown.async)();
  if (code !== 0) throw failure(code, "a node has not stopped in order; its log has the reason");
}

export function stopNodesNow(): void {
  C.shutdown();
}
