// The error of the library and of SQLite.

export class DatabaseError extends Error {
  override readonly name = "DatabaseError";

  constructor(
    message: string,
    /** SQLite's extended code, such as "SQLITE_CONSTRAINT_UNIQUE", or the library's, such as "DQLITEPY_UNKNOWN". */
    readonly code: string,
    /** The library's return code. For an error of SQLite it is 1000 plus the primary code. */
    readonly libraryCode: number,
    /** The position, from 0, of the statement that has made a batch fail. */
    readonly statementIndex?: number,
  ) {
    super(message);
  }

  /** Returns the error itself or its first cause of this class. Drizzle wraps errors. */
  static find(error: unknown): DatabaseError | undefined {
    for (const seen = new Set(); error instanceof Error && !seen.has(error); error = error.cause) {
      if (error instanceof DatabaseError) return error;
      seen.add(error);
    }
    return undefined;
  }
}

export const misuse = (message: string) => new DatabaseError(message, "DQLITEPY_MISUSE", 4);
export const closed = () => misuse("the client is closed; nothing has run");

/** Refuses what types cannot prevent in JavaScript: a misspelt option would otherwise be ignored. */
export function checkKeys(given: object, ...known: string[]): void {
  if (typeof given !== "object" || given instanceof AbortSignal)
    throw new TypeError(`expected an object with ${known.join(", ")}`);
  for (const key in given) checkChoice("a key", key, known);
}

export function checkChoice(name: string, given: unknown, known: readonly unknown[]): void {
  if (!known.includes(given)) throw new TypeError(`${name} must be one of ${known.join(", ")}, not ${String(given)}`);
}

/** The library would read a text only up to its first NUL. */
export function checkText(name: string, given: unknown): void {
  if (typeof given !== "string" || given.includes("\0")) throw new TypeError(`${name} must be a string without NUL`);
}

/** A timer of Node.js takes no longer time. */
export function checkMilliseconds(name: string, given: number): void {
  if (!Number.isInteger(given) || given < 0 || given >= 2 ** 31)
    throw new RangeError(`${name} must be an integer from 0 to 2^31 - 1`);
}
