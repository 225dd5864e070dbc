// Calls the C library. Whatever can wait runs on its queue, whose descriptor wakes the event loop.

import { performance } from "node:perf_hooks";
import { promisify } from "node:util";
import { isMainThread } from "node:worker_threads";
import { DatabaseError } from "./errors.js";
import { canWatchDescriptors, koffi, library } from "./native.js";
import { onAbort, pause, turn, unlessAborted } from "./waiting.js";

export const [RUN, WHOLE, BEGIN, BEGIN_DEFERRED, BEGIN_READ_ONLY, COMMIT, ROLLBACK] = [0, 1, 2, 3, 4, 5, 6];
export const [NO_ROWS, FIRST_ROWS, SCRIPT, SHARED] = [16, 32, 64, 128];
export const [INVALID, MISUSE, NO_LEADER, TIMEOUT, UNKNOWN, RETRY] = [2, 4, 5, 100, 101, 102];
export const [TRANSACTION_LOST, INTERRUPTED, SETTINGS_LOST, STALE, LEASE_LOST] = [103, 104, 106, 107, 108];
const QUEUE_CAPACITY = 2 ** 20;
// The layout of dqlitepy_completion.
const [TOKEN, CODE, SQLITE_CODE, MESSAGE, HANDLE, TAIL, COMPLETION_SIZE] = [0, 8, 12, 16, 24, 48, 56];
const COMPLETIONS = 64;
/** For so long after a turn of the event loop, calls may return without another. */
const SLICE_MS = 2;
/** So many bytes of an answer are copied in one turn of the event loop. */
const COPY_SIZE = 1024 * 1024;

export const declare = (declaration: string) => library.func(declaration.replaceAll("handle", "uint64_t"));
const C = {
  queueOpen: declare("int dqlitepy_queue_open(uint64_t capacity, _Out_ handle *queue)"),
  queueFd: declare("int dqlitepy_queue_fd(handle queue, _Out_ int *fd)"),
  poll: declare("int dqlitepy_queue_poll(handle queue, void *completions, uint64_t max, void *count)"),
  cancel: declare("int dqlitepy_queue_cancel(handle queue, uint64_t token)"),
  absoluteUri: declare("int dqlitepy_absolute_uri(const char *uri, _Out_ void **absolute)"),
  classify: declare("int dqlitepy_sql_classify(const char *sql, int64_t size, _Out_ void **keyword, void *flags)"),
  printWarnings: declare("int dqlitepy_print_warnings(int is_reserved)"),
  shutdown: declare("int dqlitepy_shutdown()"),
  lastError: declare("void *dqlitepy_last_error()"),
  lastSqliteCode: declare("int dqlitepy_last_sqlite_code()"),
  codeName: declare("const char *dqlitepy_code_name(int code)"),
  sqliteCodeName: declare("const char *dqlitepy_sqlite_code_name(int code)"),
  free: declare("void dqlitepy_free(void *memory)"),
  copy: declare("void memcpy(void *target, void *source, size_t size)"),
};

export interface Completion {
  code: number;
  sqliteCode: number;
  /** The answer, or the error's message. */
  content: Buffer | string;
  handle: bigint;
  tail: number;
}

/** Submits a request to this queue with this token, and returns the library's code. */
export type Send = (queue: bigint, token: number) => number;
type Call = (...values: unknown[]) => number;

export function failure(code: number, message: string, sqliteCode = 0, statementIndex?: number): DatabaseError {
  return new DatabaseError(message, C.sqliteCodeName(sqliteCode) ?? C.codeName(code), code, statementIndex);
}

export function hasCode(error: unknown, ...codes: number[]): error is DatabaseError {
  return error instanceof DatabaseError && codes.includes(error.libraryCode);
}

export function takeText(pointer: bigint): string {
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

async function takeManyBytes(pointer: bigint, size: number): Promise<Buffer> {
  try {
    const bytes = Buffer.allocUnsafe(size);
    for (let at = 0; at < size; at += COPY_SIZE) {
      await turn();
      C.copy(bytes.subarray(at), pointer + BigInt(at), Math.min(COPY_SIZE, size - at));
    }
    return bytes;
  } finally {
    C.free(pointer);
  }
}

export function check(code: number): void {
  if (code !== 0) throw failure(code, takeText(C.lastError()), C.lastSqliteCode());
}

export function output<T>(call: Call, ...values: unknown[]): T {
  const out = [0];
  check(call(...values, out));
  return out[0] as T;
}

export function outputText(call: Call, ...values: unknown[]): string {
  const out = [null];
  check(call(...values, out));
  return takeText(out[0] as unknown as bigint);
}

/** Returns a URI that keeps its meaning after a chdir. */
export function absoluteUri(uri: string): string {
  return outputText(C.absoluteUri, uri);
}

/** Returns true for a statement that never waits for the write lock. */
export function isRead(sql: string): boolean {
  // Most reads need no foreign call.
  if (/^\s*select\s/i.test(sql)) return true;
  return ["SELECT", "VALUES", "EXPLAIN"].includes(outputText((out) => C.classify(sql, -1, out, null)));
}

const hooks = isMainThread
  ? undefined
  : {
      add: koffi.load(null).func("int napi_add_env_cleanup_hook(void *env, void *close, uint64_t handle)"),
      remove: koffi.load(null).func("int napi_remove_env_cleanup_hook(void *env, void *close, uint64_t handle)"),
    };

/**
 * A terminated worker thread runs no more JavaScript, so Node.js itself must call the function that closes a handle. Returns a
 * function that cancels this.
 */
export function closeWithThread(close: string, handle: bigint): () => void {
  if (!hooks) return () => {};
  const symbol = library.symbol(close);
  hooks.add(koffi.node.env, symbol, handle);
  return () => hooks.remove(koffi.node.env, symbol, handle);
}

// Node.js keeps descriptor 2 for stderr, although it sets FD_CLOEXEC there.
check(C.printWarnings(1));

const queue = output<bigint>(C.queueOpen, QUEUE_CAPACITY);
closeWithThread("dqlitepy_queue_close", queue);
const pending = new Map<number, (completion: Completion | Promise<Completion>) => void>();
/** The tokens of those pending requests that wait for an event, possibly for days. */
const lasting = new Set<number>();
const [completions, count] = [Buffer.alloc(COMPLETIONS * COMPLETION_SIZE), Buffer.alloc(8)];
let lastToken = 0;
let sliceEnd = 0;

const isBusy = () => pending.size > lasting.size;

function poll(): number {
  check(C.poll(queue, completions, COMPLETIONS, count));
  return count.readUInt32LE();
}

/** Reads the completion at this offset of the last poll, and frees its message. */
function take(at: number): Completion | Promise<Completion> {
  const [code, message] = [completions.readInt32LE(at + CODE), completions.readBigUInt64LE(at + MESSAGE)];
  const done: Completion = {
    code,
    sqliteCode: completions.readInt32LE(at + SQLITE_CODE),
    content: "",
    handle: completions.readBigUInt64LE(at + HANDLE),
    tail: completions.readUIntLE(at + TAIL, 6),
  };
  const size = message ? done.tail : 0;
  if (code === 0 && size > COPY_SIZE) return takeManyBytes(message, size).then((content) => ({ ...done, content }));
  done.content = code === 0 ? takeBytes(message, size) : takeText(message);
  return done;
}

function collect(): void {
  for (let at = 0, end = poll() * COMPLETION_SIZE; at < end; at += COMPLETION_SIZE) {
    const token = completions.readUIntLE(at + TOKEN, 6);
    pending.get(token)?.(take(at));
    pending.delete(token);
    lasting.delete(token);
  }
  sliceEnd = performance.now() + SLICE_MS;
  // Only a call that is under way keeps the process alive.
  if (pending.size === 0) descriptor?.unref();
}

/** Returns a function that starts to poll the queue, for as long as that is needed. */
function timer(intervalMs: number, isNeeded: () => boolean): () => Promise<void> {
  let isRunning = false;
  return async () => {
    if (isRunning) return;
    isRunning = true;
    while (isNeeded()) {
      await pause(intervalMs);
      collect();
    }
    isRunning = false;
  };
}

// Bun and worker threads use the timers. koffi aborts the process if a descriptor wakes a terminating worker.
const descriptor =
  isMainThread && canWatchDescriptors ? koffi.node.poll(output(C.queueFd, queue), { readable: true }, collect) : undefined;
const timers = descriptor ? [] : [timer(1, isBusy), timer(20, () => lasting.size > 0)];
descriptor?.unref();

/** Submits at once, so requests on a session run in the order of their calls. */
export function submit(send: Send, signal?: AbortSignal): Promise<Completion> {
  signal?.throwIfAborted();
  check(send(queue, ++lastToken));
  return completionOf(lastToken, signal);
}

/** Submits a request that waits for an event. Other calls are as fast meanwhile as without it. */
export function submitLasting(send: Send, signal?: AbortSignal): Promise<Completion> {
  signal?.throwIfAborted();
  check(send(queue, ++lastToken));
  lasting.add(lastToken);
  return completionOf(lastToken, signal);
}

/** Returns true if a call may return without a turn of the event loop. */
export function mayAnswerDirectly(): boolean {
  return !isBusy() && performance.now() < sliceEnd;
}

/** Submits a request that the library may answer at once in `room`, and returns undefined in that case. */
export function submitDirect(send: Send, room: Buffer, signal?: AbortSignal): Promise<Completion> | undefined {
  signal?.throwIfAborted();
  check(send(queue, ++lastToken));
  return room.readUInt32LE() > 0 ? undefined : completionOf(lastToken, signal);
}

/** Runs a request that cannot be interrupted, and so stops waiting for it at an abort. */
export async function ask(send: Send, signal?: AbortSignal): Promise<Completion> {
  return succeeded(await unlessAborted(submit(send, signal), signal), signal);
}

function completionOf(token: number, signal?: AbortSignal): Promise<Completion> {
  if (pending.size === 0) descriptor?.ref();
  const done = new Promise<Completion>((resolve) => pending.set(token, resolve));
  for (const start of timers) start();
  return signal ? done.finally(onAbort(signal, () => C.cancel(queue, token))) : done;
}

/** Is called after an `await`, so that an error's stack shows the user's call. */
export function succeeded(done: Completion, signal?: AbortSignal): Completion {
  if (done.code === 0) return done;
  // Only these codes give way to the signal's reason. An unknown outcome must not look like a call without effect.
  if (done.code === INTERRUPTED || done.code === TRANSACTION_LOST) signal?.throwIfAborted();
  throw failure(done.code, done.content as string, done.sqliteCode, done.tail > 0 ? done.tail - 1 : undefined);
}

export async function stopNodes(): Promise<void> {
  // The message belongs to the thread that has made the call.
  const code = await promisify(C.shutdown.async)();
  if (code !== 0) throw failure(code, "a node has not stopped in order; its log has the reason");
}

export function stopNodesNow(): void {
  C.shutdown();
}
