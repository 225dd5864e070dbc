// What a client and a transaction have in common.

import { checkKeys } from "./errors.js";
import {
  type InArgs,
  type InStatement,
  type IntMode,
  Request,
  type ResultSet,
  type Row,
  readResult,
  type Value,
} from "./format.js";
import { isRead, NO_ROWS, RUN, SCRIPT } from "./library.js";
import { turn } from "./waiting.js";

/** An iterator lets the event loop run after so many rows. */
const ROWS_PER_TURN = 1000;

export interface CallOptions {
  /** Ends the call with the signal's reason, unless it has had an effect or its outcome is unknown. */
  signal?: AbortSignal;
}

/** @internal */
export function signalOf(options?: CallOptions): AbortSignal | undefined {
  if (options !== undefined) checkKeys(options, "signal");
  return options?.signal;
}

/** @internal Takes the arguments `sql, args, options` or `statement, options`. */
export function requestOf(statement: InStatement, second: unknown): Request {
  return new Request([typeof statement === "string" ? { sql: statement, args: second as InArgs } : statement]);
}

/** @internal */
export function optionsOf<T>(statement: InStatement, second: unknown, third: T): T {
  return typeof statement === "string" ? third : (second as T);
}

export abstract class Executor {
  /** @internal `scriptAction` runs a text with several statements. */
  constructor(
    protected readonly intMode: IntMode,
    private readonly scriptAction: number,
  ) {}

  /** Runs one statement, and returns all its rows. */
  execute<R = Row>(sql: string, args?: InArgs, options?: CallOptions): Promise<ResultSet<R>>;
  execute<R = Value[]>(statement: InStatement & { rowMode: "array" }, options?: CallOptions): Promise<ResultSet<R>>;
  execute<R = Row>(statement: InStatement, options?: CallOptions): Promise<ResultSet<R>>;
  async execute(statement: InStatement, second?: InArgs | CallOptions, third?: CallOptions): Promise<ResultSet<unknown>> {
    const request = requestOf(statement, second);
    const answer = this.send(RUN, request, signalOf(optionsOf(statement, second, third)));
    return readResult(answer instanceof Promise ? await answer : answer, this.intMode, request.rowModes[0]);
  }

  /** Runs a text with several statements. Outside a transaction it applies all of them or none. */
  async executeMultiple(sql: string, options?: CallOptions): Promise<void> {
    await this.send(this.scriptAction | SCRIPT | NO_ROWS, new Request([{ sql }]), signalOf(options));
  }

  /** Yields a statement's rows one by one, and holds only a few of them in memory. The statement runs at the first `next`. */
  iterate<R = Row>(sql: string, args?: InArgs, options?: CallOptions): AsyncGenerator<R, void>;
  iterate<R = Value[]>(statement: InStatement & { rowMode: "array" }, options?: CallOptions): AsyncGenerator<R, void>;
  iterate<R = Row>(statement: InStatement, options?: CallOptions): AsyncGenerator<R, void>;
  iterate(statement: InStatement, second?: InArgs | CallOptions, third?: CallOptions): AsyncGenerator<unknown, void> {
    return this.#rows(requestOf(statement, second), signalOf(optionsOf(statement, second, third)));
  }

  async *#rows(request: Request, signal?: AbortSignal): AsyncGenerator<unknown, void> {
    // A write ends before its first row, so that no caller acts on rows whose commit then fails.
    const isWrite = !isRead(request.sql);
    const answers = isWrite ? [Promise.resolve(this.send(RUN, request, signal))] : this.read(request, signal);
    let count = 0;
    for await (const answer of answers) {
      for (const row of (await readResult(answer, this.intMode, request.rowModes[0])).rows) {
        if (++count % ROWS_PER_TURN === 0) await turn();
        if (!isWrite) signal?.throwIfAborted();
        yield row;
      }
    }
  }

  /** @internal Only a read with RUN can give an answer without a promise, which the caller must read before any `await`. */
  protected abstract send(how: number, request: Request, signal?: AbortSignal): Buffer | Promise<Buffer>;

  /** @internal Yields the answers of a read. */
  protected abstract read(request: Request, signal?: AbortSignal): AsyncIterable<Buffer>;
}
