// The dialect for Kysely.

import "./placement.js";
import * as kysely from "kysely";
import { type Client, checkClient } from "./client.js";
import { misuse } from "./errors.js";
import type { Executor } from "./executor.js";
import { type InArgs, quoted } from "./format.js";
import { type Transaction, type TransactionMode, transactionOptions } from "./transaction.js";

const STREAM_WITH_LOCK =
  "Kysely runs no other query of a transaction until its stream ends, so a loop with one would keep the cluster's write lock " +
  'for ever; nothing has run. What to do: use execute(), or stream outside the transaction or in one that is "read only"';

/** Holds a session only during a transaction. Each use gets a new object. */
class Connection implements kysely.DatabaseConnection {
  isMigrating = false;
  /** The transaction that Kysely has begun. */
  own?: Transaction;
  /** The transaction that `runTransaction` begins and ends in Kysely's place. */
  lent?: Executor;
  /** Whether the latest of these transactions may write. */
  mayWrite = false;
  #running?: AbortController;

  constructor(readonly client: Client) {}

  async executeQuery<R>(query: kysely.CompiledQuery, options?: { signal?: AbortSignal }): Promise<kysely.QueryResult<R>> {
    // Kysely's inflightQueryAbortStrategy decides whether the signal cancels the statement.
    this.#running = options?.signal && new AbortController();
    const result = await this.#executor.execute<R>(query.sql, query.parameters as InArgs, { signal: this.#running?.signal });
    const numAffectedRows = result.rowsAffected < 0 ? undefined : BigInt(result.rowsAffected);
    return { rows: result.rows, insertId: result.lastInsertRowid, numAffectedRows };
  }

  async cancelQuery(): Promise<void> {
    this.#running?.abort();
  }

  async *streamQuery<R>(query: kysely.CompiledQuery, chunkSize = 100): AsyncGenerator<kysely.QueryResult<R>> {
    if (this.mayWrite && this.#executor !== this.client) throw misuse(STREAM_WITH_LOCK);
    let rows: R[] = [];
    for await (const row of this.#executor.iterate<R>(query.sql, query.parameters as InArgs)) {
      if (rows.push(row) < chunkSize) continue;
      yield { rows };
      rows = [];
    }
    if (rows.length > 0) yield { rows };
  }

  get #executor(): Executor {
    return this.lent ?? this.own ?? this.client;
  }
}

function modeOf(connection: Connection, settings: kysely.TransactionSettings): TransactionMode {
  if (settings.accessMode === "read only") return "read";
  return connection.isMigrating ? "migration" : "write";
}

/** `db` must be bound to one connection. */
const connectionOf = <DB>(db: kysely.Kysely<DB>) => db.getExecutor().provideConnection(async (it) => it as Connection);

async function onSavepoint(connection: Connection, command: string, name: string): Promise<void> {
  await connection.executeQuery(kysely.CompiledQuery.raw(`${command} ${quoted(name)}`));
}

class Adapter extends kysely.SqliteAdapter {
  get supportsMultipleConnections(): boolean {
    return true;
  }

  // The write lock then keeps the migrations of several hosts apart.
  override get supportsTransactionalDdl(): boolean {
    return true;
  }

  override async acquireMigrationLock(db: kysely.Kysely<unknown>): Promise<void> {
    (await connectionOf(db)).isMigrating = true;
  }

  // A caller that has bound the connection goes on using it.
  override async releaseMigrationLock(db: kysely.Kysely<unknown>): Promise<void> {
    (await connectionOf(db)).isMigrating = false;
  }
}

/** Kysely's `destroy` closes the client. All transactions are serializable, which satisfies each isolation level. */
export class DqlitepyDialect implements kysely.Dialect {
  constructor(private readonly client: Client) {
    checkClient(client);
  }

  createDriver(): kysely.Driver {
    const { client } = this;
    const end = async (connection: Connection, how: "commit" | "rollback") => {
      const { own } = connection;
      connection.own = undefined;
      await own?.[how]();
    };
    return {
      init: async () => {},
      acquireConnection: async () => new Connection(client),
      async beginTransaction(connection: Connection, settings) {
        if (connection.own) throw misuse("the connection has a transaction already");
        if (connection.lent) return;
        const mode = modeOf(connection, settings);
        connection.own = await client.transaction(mode);
        connection.mayWrite = mode !== "read";
      },
      commitTransaction: (connection: Connection) => end(connection, "commit"),
      rollbackTransaction: (connection: Connection) => end(connection, "rollback"),
      savepoint: (connection: Connection, name) => onSavepoint(connection, "SAVEPOINT", name),
      rollbackToSavepoint: (connection: Connection, name) => onSavepoint(connection, "ROLLBACK TO", name),
      releaseSavepoint: (connection: Connection, name) => onSavepoint(connection, "RELEASE", name),
      releaseConnection: (connection: Connection) => end(connection, "rollback"),
      destroy: () => client.close(),
    };
  }

  createAdapter(): kysely.DialectAdapter {
    return new Adapter();
  }

  createQueryCompiler(): kysely.QueryCompiler {
    return new kysely.SqliteQueryCompiler();
  }

  createIntrospector(db: kysely.Kysely<unknown>): kysely.DatabaseIntrospector {
    return new kysely.SqliteIntrospector(db);
  }
}

/** Like `db.transaction().execute(work)`, but repeats a lost transaction as the client's `runTransaction` does. */
export function runTransaction<DB, T>(
  db: kysely.Kysely<DB>,
  work: (tx: kysely.Transaction<DB>) => Promise<T>,
  options?: Parameters<Client["runTransaction"]>[1],
): Promise<T> {
  return db.connection().execute(async (bound) => {
    const connection = await connectionOf(bound);
    if (connection.own || connection.lent) throw misuse("the connection has a transaction already");
    try {
      return await connection.client.runTransaction((tx) => {
        connection.lent = tx;
        connection.mayWrite = transactionOptions(options ?? {}).mode !== "read";
        return bound.transaction().execute(work);
      }, options);
    } finally {
      connection.lent = undefined;
    }
  });
}
