// Waits for time, for the event loop and for signals.

import { scheduler } from "node:timers/promises";

// The fake timers of Vitest and Jest replace setTimeout and its relatives, also in node:timers, but not the scheduler.
export const pause = scheduler.wait.bind(scheduler);
/** Lets the event loop run its other callbacks. */
export const turn = scheduler.yield.bind(scheduler);

const reactions = new WeakMap<AbortSignal, Set<() => void>>();

function reactToAbort(this: AbortSignal): void {
  for (const react of reactions.get(this) ?? []) react();
}

/** Registers `react`, and returns a function that removes it. All share a listener, as Node.js warns of over ten. */
export function onAbort(signal: AbortSignal | undefined, react: () => void): (() => void) | undefined {
  if (!signal) return undefined;
  const all = reactions.get(signal) ?? new Set();
  reactions.set(signal, all);
  if (all.size === 0) signal.addEventListener("abort", reactToAbort);
  all.add(react);
  return () => {
    // Node.js keeps a signal of AbortSignal.any or AbortSignal.timeout alive while it has a listener.
    if (all.delete(react) && all.size === 0) signal.removeEventListener("abort", reactToAbort);
  };
}

/** Gives `call` a signal that follows both others. AbortSignal.any would leave an entry in each of them for good. */
export async function withEither<T>(
  first: AbortSignal | undefined,
  second: AbortSignal | undefined,
  call: (signal?: AbortSignal) => Promise<T>,
): Promise<T> {
  if (!first || !second) return await call(first ?? second);
  const either = new AbortController();
  const links = [first, second].map((it) => {
    if (it.aborted) either.abort(it.reason);
    return onAbort(it, () => either.abort(it.reason));
  });
  try {
    return await call(either.signal);
  } finally {
    for (const forget of links) forget?.();
  }
}

/** Stops waiting for `call` when the signal aborts. */
export async function unlessAborted<T>(call: Promise<T>, signal?: AbortSignal): Promise<T> {
  let forget: (() => void) | undefined;
  return await new Promise<T>((resolve, reject) => {
    forget = onAbort(signal, () => reject(signal?.reason));
    call.then(resolve, reject);
  }).finally(() => forget?.());
}
