// Gives the library's log to the program.

import { isMainThread } from "node:worker_threads";
import { misuse } from "./errors.js";
import { check, declare } from "./library.js";
import { koffi } from "./native.js";
import { turn } from "./waiting.js";

const LEVELS = ["debug", "info", "warn", "error"] as const;

/** The levels are named like the methods of `console`. */
export type LogLevel = (typeof LEVELS)[number];
type Write = (level: LogLevel, message: string) => void;

const C = {
  set: declare("int dqlitepy_set_log_callback(void *callback, void *data)"),
  remove: declare("int dqlitepy_remove_log_callback(unsigned int wait_ms)"),
};

let current: Write | null | undefined;

function receive(_: unknown, level: number, message: string): void {
  // koffi would swallow the function's exception.
  queueMicrotask(() => current?.(LEVELS[level - 1] as LogLevel, message));
}

async function register(): Promise<void> {
  const callback = koffi.register(receive, koffi.pointer(koffi.proto("void", ["void *", "int", "const char *"])));
  // The library's thread must not call into an environment that Node.js is destroying.
  process.on("exit", () => C.remove(0));
  // Another copy of the package may have a call under way, which needs this thread.
  while (C.remove(0) !== 0) await turn();
  check(C.set(callback, null));
}

/**
 * Gives all messages of the process to `write`, in place of the warnings on stderr. With null they are discarded. A slow function
 * delays no node: the library drops messages, and says how many.
 */
export function setLog(write: Write | null): void {
  if (write !== null && typeof write !== "function") throw new TypeError("the log must be a function, or null");
  if (!isMainThread) throw misuse("the process has one log. What to do: call setLog in the main thread");
  if (current === undefined) register();
  current = write;
}
