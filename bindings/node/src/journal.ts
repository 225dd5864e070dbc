// Decides which of drizzle-kit's migrations a database lacks.

import { misuse } from "./errors.js";

/** A row of the migrations' table. `time` is when drizzle-kit has generated the migration. */
export interface Recorded {
  time: number;
  hash: string;
}

export interface Migration extends Recorded {
  /** The file's name without ".sql". */
  name: string;
  sql: string[];
}

export interface SkippedMigrations {
  /** Migrations to apply although newer ones are applied, by their files' names without ".sql". Recorded ones do not run again. */
  applySkipped?: readonly string[];
  /** Migrations to record without running them, because the database has their changes already. They run in a new one. */
  markApplied?: readonly string[];
}

const MATCHES: ((migration: Recorded, record: Recorded) => boolean)[] = [
  (migration, record) => migration.time === record.time && migration.hash === record.hash,
  (migration, record) => migration.time === record.time,
  (migration, record) => migration.hash === record.hash,
];

/** Each record counts for one migration, because a later one may have the same text, as when an index is dropped a second time. */
function unrecorded(migrations: Migration[], records: Recorded[]): Migration[] {
  const [left, unused] = [new Set(migrations), [...records]];
  for (const matches of MATCHES) {
    for (const migration of left) {
      const at = unused.findIndex((record) => matches(migration, record));
      if (at < 0) continue;
      unused.splice(at, 1);
      left.delete(migration);
    }
  }
  return [...left];
}

const wordsOf = (text: string): string[] => text.toLowerCase().match(/[\p{L}\p{N}_]+/gu) ?? [];

/** Other tables, such as those of a session store, do not show that the migrations have run. */
function namesAny(migrations: Migration[], tables: string[]): boolean {
  const words = new Set(migrations.flatMap((it) => it.sql).flatMap(wordsOf));
  return tables.some((table) => wordsOf(table).every((word) => words.has(word)));
}

/** Returns the migrations to record, without SQL if they must not run. Throws if one was skipped, and no option names it. */
export function missing(migrations: Migration[], records: Recorded[], tables: string[], options: SkippedMigrations): Migration[] {
  const { applySkipped = [], markApplied = [] } = options;
  if (!Array.isArray(applySkipped) || !Array.isArray(markApplied))
    throw new TypeError("the migrations' names must be in an array");
  const named = new Set([...applySkipped, ...markApplied]);
  for (const name of named) {
    if (!migrations.some((it) => it.name === name)) throw new TypeError(`the journal has no migration ${name}`);
    if (applySkipped.includes(name) && markApplied.includes(name)) throw new TypeError(`both options name the migration ${name}`);
  }
  const times = records.map((it) => it.time);
  const [oldest, newest] = times.length > 0 ? [Math.min(...times), Math.max(...times)] : [-Infinity, -Infinity];
  // A database that began with `drizzle-kit push` or from a dump has no records of its earliest migrations.
  const lacking = unrecorded(migrations, records).filter((it) => it.time >= oldest || named.has(it.name));
  const skipped = lacking.filter((it) => it.time <= newest && !named.has(it.name)).map((it) => it.name);
  if (skipped.length > 0) {
    throw misuse(
      `the database lacks migrations that are older than its newest one, as after a merge: ${skipped.join(", ")}. Nothing was ` +
        "changed. What to do: name each in the option applySkipped, or in markApplied if the database has its changes",
    );
  }
  // The option stays in the program, which later also creates new databases.
  const isNew = records.length === 0 && !namesAny(migrations, tables);
  return lacking.map((it) => (markApplied.includes(it.name) && !isNew ? { ...it, sql: [] } : it));
}
