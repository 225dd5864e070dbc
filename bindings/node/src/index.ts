// The package's public names. Each file imports only later ones of: lifetime, client, keys, pool, library, format, errors.

export type { CallOptions, Client, Executor, ModeOrOptions, Transaction, TransactionMode, TransactionOptions } from "./client.js";
export { DatabaseError } from "./errors.js";
export type { InArgs, InStatement, IntMode, InValue, ResultSet, Row, RowMode, Value } from "./format.js";
export { type OpenOptions, open, shutdown } from "./lifetime.js";
