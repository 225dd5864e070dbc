// Writes requests and reads answers (docs/reference/requests.md).

import { types } from "node:util";
import { checkChoice, checkKeys } from "./errors.js";
import { turn } from "./waiting.js";

export type Value = null | number | bigint | string | Buffer;
export type InValue = Value | boolean | Uint8Array | ArrayBuffer;
export type InArgs = readonly InValue[] | Readonly<Record<string, InValue>>;
export type Row = Record<string, Value>;
export type RowMode = "object" | "array";
export type InStatement = string | { sql: string; args?: InArgs; rowMode?: RowMode };
/** "auto" returns a number where that is exact, and otherwise a bigint. */
export type IntMode = "auto" | "bigint";

export interface ResultSet<R = Row> {
  columns: string[];
  rows: R[];
  /** Is -1 after RETURNING on a leader of go-dqlite. */
  rowsAffected: number;
  /** Is undefined unless the statement has inserted a row that has a rowid. */
  lastInsertRowid: bigint | undefined;
}

const [NAME, INTEGER, FLOAT, TEXT, BLOB, NULL, ISO8601] = [0, 1, 2, 3, 4, 5, 10];
const [CHANGES_KNOWN, HAS_ROWID] = [1, 2];
const WORD = 2 ** 32;
/** So many bytes of an answer are read in one turn of the event loop. */
const SLICE_SIZE = 64 * 1024;

/** Holds a copy of the statements, so the caller may change its values while the call waits for a session. */
export class Request {
  bytes = Buffer.allocUnsafe(256);
  size = 0;
  /** The text of the last statement. */
  sql = "";
  readonly rowModes: RowMode[] = [];

  constructor(statements: readonly InStatement[]) {
    for (const statement of statements) this.#entry(typeof statement === "string" ? { sql: statement } : statement);
  }

  #entry(statement: Exclude<InStatement, string>): void {
    checkKeys(statement, "sql", "args", "rowMode");
    const { sql, args = [], rowMode = "object" } = statement;
    if (typeof sql !== "string") throw new TypeError("the SQL must be a string");
    checkChoice("rowMode", rowMode, ["object", "array"]);
    this.rowModes.push(rowMode);
    this.sql = sql;
    this.#string(sql);
    if (Array.isArray(args)) {
      this.#count(args.length);
      for (const value of args) this.#value(value);
    } else if (Object.prototype.toString.call(args) === "[object Object]") {
      const named = Object.entries(args);
      this.#count(named.length);
      for (const [name, value] of named) {
        this.#type(NAME);
        this.#string(name);
        this.#value(value);
      }
    } else {
      throw new TypeError("the values must be in an array, or in an object with their names");
    }
  }

  #value(value: unknown): void {
    if (value === null) {
      this.#type(NULL);
    } else if (typeof value === "string") {
      this.#type(TEXT);
      this.#string(value);
    } else if (typeof value === "boolean") {
      this.#value(Number(value));
    } else if (typeof value === "number") {
      if (Number.isNaN(value)) throw new RangeError("SQLite would store NaN as NULL");
      // As a float, the 1 in `counter + ?` would round a counter beyond 2^53.
      if (Number.isSafeInteger(value)) {
        this.#type(INTEGER);
        this.size = this.bytes.writeInt32LE(Math.floor(value / WORD), this.bytes.writeUInt32LE(value >>> 0, this.size));
      } else {
        this.#type(FLOAT);
        this.size = this.bytes.writeDoubleLE(value, this.size);
      }
    } else if (typeof value === "bigint") {
      if (BigInt.asIntN(64, value) !== value) throw new RangeError("SQLite's integers have 64 bits");
      this.#type(INTEGER);
      this.size = this.bytes.writeBigInt64LE(value, this.size);
    } else if (types.isArrayBuffer(value)) {
      this.#value(new Uint8Array(value));
    } else if (ArrayBuffer.isView(value)) {
      this.#type(BLOB);
      this.#count(value.byteLength);
      this.#reserve(value.byteLength);
      this.bytes.set(new Uint8Array(value.buffer, value.byteOffset, value.byteLength), this.size);
      this.size += value.byteLength;
    } else if (value instanceof AbortSignal) {
      throw new TypeError("the options are the third argument, as in execute(sql, [], { signal })");
    } else {
      const kind = Object.prototype.toString.call(value);
      throw new TypeError(`SQLite cannot store ${kind}: give null, a number, a bigint, a string or a Buffer`);
    }
  }

  /** Also makes room for a number. */
  #type(type: number): void {
    this.#reserve(9);
    this.bytes[this.size++] = type;
  }

  #count(count: number): void {
    this.#reserve(4);
    this.size = this.bytes.writeUInt32LE(count, this.size);
  }

  #string(text: string): void {
    const size = Buffer.byteLength(text);
    this.#count(size);
    this.#reserve(size);
    this.size += this.bytes.write(text, this.size, size);
  }

  #reserve(more: number): void {
    if (this.size + more <= this.bytes.length) return;
    const larger = Buffer.allocUnsafe(2 * this.size + more);
    this.bytes.copy(larger, 0, 0, this.size);
    this.bytes = larger;
  }
}

/** Recent column names by a hash of their bytes. A new string is slow to make, and slow as a key. */
const names: string[] = Array(256).fill("");

/** Reads a short answer at once, and a long one over several turns of the event loop. The caller chooses R to suit `rowMode`. */
export function readResult<R>(bytes: Buffer, intMode: IntMode, rowMode?: RowMode): ResultSet<R> | Promise<ResultSet<R>> {
  if (bytes.length > SLICE_SIZE) return readResults<R>(bytes, intMode, [rowMode]).then(([result]) => result as ResultSet<R>);
  const answer = new Answer(bytes, intMode);
  const result = answer.head<R>();
  answer.addRows(result, rowMode);
  return result;
}

export async function readResults<R>(
  bytes: Buffer,
  intMode: IntMode,
  rowModes: (RowMode | undefined)[],
): Promise<ResultSet<R>[]> {
  const [answer, results] = [new Answer(bytes, intMode), [] as ResultSet<R>[]];
  for (const rowMode of rowModes) {
    const result = answer.head<R>();
    while (!answer.addRows(result, rowMode)) await turn();
    results.push(result);
  }
  return results;
}

class Answer {
  #at = 0;
  #sliceEnd = SLICE_SIZE;
  #rowsLeft = 0;

  constructor(
    private readonly bytes: Buffer,
    private readonly intMode: IntMode,
  ) {}

  /** Returns the next result, still without its rows. */
  head<R>(): ResultSet<R> {
    const { bytes } = this;
    const start = this.#skip(32);
    const flags = bytes.readUInt32LE(start + 28);
    const columns: string[] = [];
    for (let left = bytes.readUInt32LE(start + 24); left > 0; left--) {
      columns.push(this.#name());
      this.#skipString(); // the declared type
    }
    this.#rowsLeft = this.#number(start + 16);
    return {
      columns,
      rows: [],
      rowsAffected: flags & CHANGES_KNOWN ? this.#number(start + 8) : -1,
      lastInsertRowid: flags & HAS_ROWID ? bytes.readBigInt64LE(start) : undefined,
    };
  }

  /** Returns false at the end of a slice, after which the caller calls again. */
  addRows({ columns, rows }: ResultSet<unknown>, rowMode: RowMode | undefined): boolean {
    // Assigning to a new object would take a column "__proto__" for its prototype.
    const blank = columns.includes("__proto__") ? Object.fromEntries(columns.map((name) => [name, null])) : undefined;
    for (; this.#rowsLeft > 0 && this.#at <= this.#sliceEnd; this.#rowsLeft--) {
      if (rowMode === "array") {
        rows.push(columns.map(() => this.#value()));
      } else {
        const row: Row = blank ? { ...blank } : {};
        for (const name of columns) row[name] = this.#value();
        rows.push(row);
      }
    }
    if (this.#at <= this.#sliceEnd) return true;
    this.#sliceEnd = this.#at + SLICE_SIZE;
    return false;
  }

  #value(): Value {
    switch (this.bytes[this.#at++]) {
      case NULL:
        return null;
      case FLOAT:
        return this.bytes.readDoubleLE(this.#skip(8));
      case TEXT:
      case ISO8601:
        return this.#text();
      case BLOB:
        // A view would keep the whole answer alive.
        return Buffer.from(this.bytes.subarray(this.#skipString(), this.#at));
      default: {
        const at = this.#skip(8);
        const number = this.#number(at);
        return this.intMode === "auto" && Number.isSafeInteger(number) ? number : this.bytes.readBigInt64LE(at);
      }
    }
  }

  #number(at: number): number {
    return this.bytes.readInt32LE(at + 4) * WORD + this.bytes.readUInt32LE(at);
  }

  #name(): string {
    const { bytes } = this;
    const start = this.#skipString();
    let slot = 0;
    for (let at = start; at < this.#at; at++) slot = (31 * slot + (bytes[at] as number)) % names.length;
    const known = names[slot] as string;
    let isSame = known.length === this.#at - start;
    // readInt8 makes bytes beyond ASCII negative, so only an ASCII name can match the cached one.
    for (let at = 0; isSame && at < known.length; at++) isSame = known.charCodeAt(at) === bytes.readInt8(start + at);
    if (!isSame) names[slot] = bytes.toString("utf8", start, this.#at);
    return names[slot] as string;
  }

  #text(): string {
    return this.bytes.toString("utf8", this.#skipString(), this.#at);
  }

  #skipString(): number {
    return this.#skip(this.bytes.readUInt32LE(this.#skip(4)));
  }

  /** Returns the position of the skipped bytes. */
  #skip(size: number): number {
    this.#at += size;
    return this.#at - size;
  }
}

/** Quotes a name for SQL. */
export function quoted(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}
