// Hands the leadership over when the process ends. The library does so at exit, but Node.js runs no exit handlers after a signal
// that has no listener.

import { constants } from "node:os";
import { isMainThread } from "node:worker_threads";
import { stopNodesNow } from "./library.js";

/** `closeSessions` spares the handover the wait for transactions, none of which can continue. */
export function watchExit(closeSessions: () => void): void {
  process.on("exit", closeSessions);
  for (const signal of isMainThread ? (["SIGINT", "SIGTERM"] as const) : []) {
    const number = constants.signals[signal];
    const end = (kill: typeof process.kill): never => {
      closeSessions();
      stopNodesNow();
      kill.call(process, process.pid, signal);
      process.exit(128 + number); // a container's first process survives its own signal
    };
    // This listener runs first and only once, so it is already removed when other packages count the signal's listeners.
    process.prependOnceListener(signal, () => {
      const { kill } = process;
      if (process.listenerCount(signal) === 0) end(kill);
      // signal-exit and similar packages remove their listener, and send the signal again. No event announces that.
      process.kill = (pid, sent = "SIGTERM") => {
        const isFatal = pid === process.pid && (sent === signal || sent === number) && process.listenerCount(signal) === 0;
        return isFatal ? end(kill) : kill.call(process, pid, sent);
      };
    });
  }
}
