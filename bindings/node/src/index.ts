// The package's public names. Each file imports only later ones of: lifetime, client, transaction, executor, the features (cluster,
// lease, watch, log, exit), pool, source, session, library, native, format, waiting, errors.

import "./placement.js";

export type { Client, Lease, LeaseOptions, WatchOptions } from "./client.js";
export type { Member } from "./cluster.js";
export { DatabaseError } from "./errors.js";
export type { CallOptions, Executor } from "./executor.js";
export type { InArgs, InStatement, IntMode, InValue, ResultSet, Row, RowMode, Value } from "./format.js";
export { type OpenOptions, open, shutdown } from "./lifetime.js";
export { type LogLevel, setLog } from "./log.js";
export type { ModeOrOptions, Transaction, TransactionMode, TransactionOptions } from "./transaction.js";
