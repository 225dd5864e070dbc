// The adapter for Drizzle.

import "./placement.js";
import { readFileSync } from "node:fs";
import * as orm from "drizzle-orm";
import type { BatchItem, BatchResponse } from "drizzle-orm/batch";
import { type MigrationConfig, readMigrationFiles } from "drizzle-orm/migrator";
import * as core from "drizzle-orm/sqlite-core";
import { type Client, checkClient } from "./client.js";
import { checkKeys } from "./errors.js";
import type { Executor } from "./executor.js";
import { type InArgs, type InStatement, quoted, type ResultSet, type RowMode } from "./format.js";
import { missing, type Recorded, type SkippedMigrations } from "./journal.js";
import { Level } from "./nesting.js";
import type { ModeOrOptions } from "./transaction.js";
import { turn } from "./waiting.js";

/** So many values are mapped in one turn of the event loop. */
const VALUES_PER_TURN = 5000;

type Schema = Record<string, unknown>;
type Tables<S extends Schema> = orm.ExtractTablesWithRelations<S>;
type Result = ResultSet<unknown>;
type Target = { execute(statement: InStatement): Promise<Result> };
type Placeholders = Record<string, unknown>;
type Preparation = Parameters<core.SQLiteSession<"async", Result, Schema, orm.TablesRelationalConfig>["prepareQuery"]>;

interface Context<S extends Schema> {
  client: Client;
  dialect: core.SQLiteAsyncDialect;
  schema: orm.RelationalSchemaConfig<Tables<S>> | undefined;
  logger: orm.Logger;
}

// Drizzle's own drivers use these internals, but Drizzle's types leave them out.
const { mapResultRow } = orm as unknown as { mapResultRow(fields: unknown, row: unknown, joins: unknown): unknown };
type Preparable = { _prepare(): Query | RawQuery };
type RawQuery = { getQuery(): orm.Query & { method: string }; mapResult(result: Result, isFromBatch: true): unknown };

class Query extends core.SQLitePreparedQuery<core.PreparedQueryConfig & { type: "async" }> {
  declare joinsNotNullableMap: unknown;
  declare queryWithCache: (sql: string, values: unknown[], run: () => Promise<Result>) => Promise<Result>;
  readonly #fields: Preparation[1];
  readonly #mapRows: Preparation[4];
  readonly rowMode: RowMode;
  readonly returnsAll: boolean;

  constructor(
    private readonly executor: Target,
    private readonly logger: orm.Logger,
    [query, fields, method, , mapRows]: Preparation,
  ) {
    super("async", method, query);
    this.#fields = fields;
    this.#mapRows = mapRows;
    this.rowMode = fields || mapRows ? "array" : "object";
    this.returnsAll = method === "all";
  }

  run(placeholders?: Placeholders): Promise<Result> {
    return this.#send(placeholders, this.rowMode);
  }

  async all(placeholders?: Placeholders): Promise<unknown> {
    return await this.mapInSlices(await this.run(placeholders));
  }

  /** Like `mapAllResult`, but lets the event loop run in a long result. */
  async mapInSlices(result: Result): Promise<unknown> {
    const step = Math.ceil(VALUES_PER_TURN / result.columns.length);
    if (result.rows.length <= step) return this.mapAllResult(result);
    const mapped: unknown[] = [];
    for (let at = 0; at < result.rows.length; at += step) {
      mapped.push(...(this.mapAllResult({ ...result, rows: result.rows.slice(at, at + step) }) as unknown[]));
      await turn();
    }
    return mapped;
  }

  async get(placeholders?: Placeholders): Promise<unknown> {
    return this.mapGetResult(await this.run(placeholders));
  }

  async values(placeholders?: Placeholders): Promise<unknown> {
    return (await this.#send(placeholders, "array")).rows;
  }

  override mapAllResult({ rows }: Result): unknown {
    if (this.#mapRows) return this.#mapRows(rows as unknown[][]);
    return this.#fields ? rows.map((row) => mapResultRow(this.#fields, row, this.joinsNotNullableMap)) : rows;
  }

  override mapGetResult(result: Result): unknown {
    if (result.rows.length === 0) return undefined;
    const mapped = this.mapAllResult({ ...result, rows: result.rows.slice(0, 1) });
    return this.#mapRows ? mapped : (mapped as unknown[])[0];
  }

  async #send(placeholders: Placeholders = {}, rowMode: RowMode): Promise<Result> {
    const { sql, params } = this.query;
    const args = orm.fillPlaceholders(params, placeholders);
    this.logger.logQuery(sql, args);
    return await this.queryWithCache(sql, args, () => this.executor.execute({ sql, args: args as InArgs, rowMode }));
  }
}

class Session<S extends Schema> extends core.SQLiteSession<"async", Result, S, Tables<S>> {
  constructor(
    private readonly context: Context<S>,
    private readonly executor: Target,
  ) {
    super(context.dialect);
  }

  prepareQuery(...preparation: Preparation): Query {
    return new Query(this.executor, this.context.logger, preparation);
  }

  async transaction<T>(work: (tx: DqlitepyTransaction<S>) => Promise<T>, config?: core.SQLiteTransactionConfig): Promise<T> {
    const tx = await this.context.client.transaction(config?.behavior === "deferred" ? "deferred" : "write");
    try {
      const result = await runInside(this.context, tx, work);
      await tx.commit();
      return result;
    } finally {
      await tx.rollback();
    }
  }

  extractRawAllValueFromBatchResult = (result: Result) => result.rows;
  extractRawGetValueFromBatchResult = (result: Result) => result.rows[0];
  extractRawValuesValueFromBatchResult = (result: Result) => result.rows;
}

export class DqlitepyTransaction<S extends Schema> extends core.SQLiteTransaction<"async", Result, S, Tables<S>> {
  readonly #level: Level;

  /** @internal */
  constructor(
    private readonly context: Context<S>,
    level: Level,
  ) {
    super("async", context.dialect, new Session(context, level), context.schema, level.depth);
    this.#level = level;
  }

  /** Other nested transactions and the statements of this one wait meanwhile, unless they come from within `work`. */
  override transaction<T>(work: (tx: DqlitepyTransaction<S>) => Promise<T>): Promise<T> {
    return this.#level.nest((level) => work(new DqlitepyTransaction(this.context, level)));
  }
}

/** Runs the function of an outermost transaction, which the caller then ends. */
async function runInside<S extends Schema, T>(
  context: Context<S>,
  tx: Executor,
  work: (tx: DqlitepyTransaction<S>) => Promise<T>,
): Promise<T> {
  const level = new Level(tx);
  const result = await work(new DqlitepyTransaction(context, level));
  await level.end();
  return result;
}

export class DqlitepyDatabase<S extends Schema = Record<string, never>> extends core.BaseSQLiteDatabase<"async", Result, S> {
  readonly $client: Client;

  /** @internal */
  constructor(private readonly context: Context<S>) {
    super("async", context.dialect, new Session(context, context.client), context.schema);
    this.$client = context.client;
  }

  /** Runs the queries as the client's `batch` does. */
  async batch<U extends BatchItem<"sqlite">, T extends Readonly<[U, ...U[]]>>(queries: T): Promise<BatchResponse<T>> {
    const prepared = queries.map((query) => (query as unknown as Preparable)._prepare());
    const statements = prepared.map((it): InStatement => {
      const { sql, params } = it.getQuery();
      this.context.logger.logQuery(sql, params);
      const rowMode = it instanceof Query ? it.rowMode : it.getQuery().method === "values" ? "array" : "object";
      return { sql, args: params as InArgs, rowMode };
    });
    const mapped: unknown[] = [];
    for (const [at, result] of (await this.$client.batch(statements)).entries()) {
      const query = prepared[at];
      mapped.push(query instanceof Query && query.returnsAll ? await query.mapInSlices(result) : query?.mapResult(result, true));
    }
    return mapped as BatchResponse<T>;
  }

  /** Like `transaction`, but repeats a lost transaction as the client's `runTransaction` does. */
  runTransaction<T>(work: (tx: DqlitepyTransaction<S>) => Promise<T>, options?: ModeOrOptions): Promise<T> {
    return this.$client.runTransaction((tx) => runInside(this.context, tx, work), options);
  }
}

/** There is no option `cache`, because the writes of other hosts would not clear it. */
export function drizzle<S extends Schema = Record<string, never>>(
  client: Client,
  config: Omit<orm.DrizzleConfig<S>, "cache"> = {},
): DqlitepyDatabase<S> {
  checkClient(client);
  checkKeys(config, "schema", "casing", "logger");
  const logger = config.logger === true ? new orm.DefaultLogger() : config.logger || new orm.NoopLogger();
  let schema: Context<S>["schema"];
  if (config.schema) {
    const { tables, tableNamesMap } = orm.extractTablesRelationalConfig<Tables<S>>(
      config.schema,
      orm.createTableRelationsHelpers,
    );
    schema = { fullSchema: config.schema, schema: tables, tableNamesMap };
  }
  return new DqlitepyDatabase({ client, dialect: new core.SQLiteAsyncDialect({ casing: config.casing }), schema, logger });
}

/** Applies drizzle-kit's new migrations in one transaction, and fails if one was skipped. Several hosts may call it at once. */
export async function migrate<S extends Schema>(
  db: DqlitepyDatabase<S>,
  config: MigrationConfig & SkippedMigrations,
): Promise<void> {
  const files = readMigrationFiles(config);
  // Drizzle returns the journal's entries in their order, but without their names.
  const { entries } = JSON.parse(readFileSync(`${config.migrationsFolder}/meta/_journal.json`, "utf8"));
  const migrations = files.map(({ sql, hash, folderMillis }, at) => ({ sql, hash, time: folderMillis, name: entries[at].tag }));
  const name = config.migrationsTable ?? "__drizzle_migrations";
  const table = quoted(name);
  await db.$client.runTransaction(async (tx) => {
    // A migration that only runs SELECT skips the check of the foreign keys.
    if ((await tx.execute("SELECT 1 FROM sqlite_master WHERE name = ? COLLATE NOCASE", [name])).rows.length === 0) {
      // The table of Drizzle's other drivers, so that a converted database keeps its history.
      await tx.execute(`CREATE TABLE ${table} (id SERIAL PRIMARY KEY, hash text NOT NULL, created_at numeric)`);
    }
    const { rows } = await tx.execute<Recorded>(
      `SELECT hash, CAST(created_at AS REAL) AS time FROM ${table} WHERE time NOT NULL`,
    );
    const others = await tx.execute<{ tbl_name: string }>(
      "SELECT tbl_name FROM sqlite_master WHERE tbl_name != ? COLLATE NOCASE AND name NOT GLOB 'sqlite_*'",
      [name],
    );
    const tables = others.rows.map((it) => it.tbl_name);
    for (const { sql, hash, time } of missing(migrations, rows, tables, config)) {
      for (const part of sql) await tx.executeMultiple(part);
      await tx.execute(`INSERT INTO ${table} (hash, created_at) VALUES (?, ?)`, [hash, time]);
    }
  }, "migration");
}
