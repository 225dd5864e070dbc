// Checks the foreign keys after a migration, which runs without them.

import { DatabaseError } from "./errors.js";
import type { Value } from "./format.js";

export type Query = (sql: string, ...args: Value[]) => Promise<Value[][]>;

/** Counts something for each table. A table that SQLite cannot check has NaN. */
type Counts = Map<string, number>;
type Faults = { parents: Counts; columns: Counts; rows: Counts };

/** Gives each table with the number of its references to missing tables, which is NULL if it has no foreign key. */
const TABLES = `
  SELECT child.name, sum(reference."table" COLLATE NOCASE NOT IN (SELECT name FROM main.sqlite_master))
  FROM main.sqlite_master AS child LEFT JOIN pragma_foreign_key_list(child.name, 'main') AS reference
  WHERE child.type = 'table' GROUP BY 1`;

/** Old faults are tolerated. `committed` reads the state before the migration, which lasts while that has the write lock. */
export async function refuseBrokenKeys(inside: Query, committed: (read: typeof faults) => Promise<Faults>): Promise<void> {
  const after = await faults(inside);
  if (Object.values(after).every((counts) => ![...counts.values()].some(Boolean))) return;
  const before = await committed(faults);
  refuseGrowth(
    before.parents,
    after.parents,
    "foreign keys would refer to a missing table",
    "if it renames the old table first, begin it with PRAGMA legacy_alter_table = ON",
  );
  refuseGrowth(
    before.columns,
    after.columns,
    "a foreign key would refer to columns that are missing or not unique, so that writes would fail",
    "give the parent's columns a UNIQUE index, or rebuild the child without that foreign key",
  );
  refuseGrowth(
    before.rows,
    after.rows,
    "rows would refer to nothing",
    "delete the children first, or correct their keys, because actions such as ON DELETE CASCADE do not run in a migration",
  );
}

async function faults(query: Query): Promise<Faults> {
  const [parents, columns, rows]: [Counts, Counts, Counts] = [new Map(), new Map(), new Map()];
  // One by one, because a foreign key to a column that is not unique would fail the check of all tables.
  for (const [table, missing] of (await query(TABLES)) as [string, Value][]) {
    parents.set(table, Number(missing));
    columns.set(table, 0);
    rows.set(table, 0);
    if (missing === null) continue;
    try {
      rows.set(table, Number((await query("SELECT count(*) FROM pragma_foreign_key_check(?, 'main')", table))[0]?.[0]));
    } catch (error) {
      if (!(error instanceof DatabaseError && error.message.includes("foreign key mismatch"))) throw error;
      columns.set(table, 1);
      rows.set(table, Number.NaN);
    }
  }
  return { parents, columns, rows };
}

/** A new name may be that of a renamed table, so it may have the faults that other names have lost. */
function refuseGrowth(before: Counts, after: Counts, fault: string, remedy: string): void {
  const growth = (table: string) => (after.get(table) ?? 0) - (before.get(table) ?? 0) || 0;
  const tables = [...new Set([...before.keys(), ...after.keys()])];
  const hasWorsened = [...before.keys()].some((table) => growth(table) > 0);
  if (!hasWorsened && tables.reduce((sum, table) => sum + growth(table), 0) <= 0) return;
  const names = tables.filter((table) => growth(table) > 0).join(", ");
  const message = `the migration is rolled back, because in ${names} ${fault}. What to do: ${remedy}`;
  throw new DatabaseError(message, "SQLITE_CONSTRAINT_FOREIGNKEY", 1019);
}
