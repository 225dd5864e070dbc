// Checks the foreign keys after a migration, which runs without them.

import { DatabaseError } from "./errors.js";
import { quoted, type Value } from "./format.js";

export type Query = (sql: string, ...args: Value[]) => Promise<Value[][]>;

/** Counts something for each table. */
type Counts = Map<string, number>;
/** The rows of a table that refer to the same missing row. `parent` is in small letters, because SQLite ignores a name's case. */
type Orphans = { table: string; parent: string; count: number };
/** `rows` has the orphans of each value. */
type Faults = { parents: Counts; columns: Counts; rows: Map<string, Orphans[]> };
type KeyColumn = [id: Value, parent: string, ours: string, theirs: string | null];

/** Gives each table with the number of its references to missing tables, which is NULL if it has no foreign key. */
const TABLES = `
  SELECT child.name, sum(reference."table" COLLATE NOCASE NOT IN (SELECT name FROM main.sqlite_master))
  FROM main.sqlite_master AS child LEFT JOIN pragma_foreign_key_list(child.name, 'main') AS reference
  WHERE child.type = 'table' GROUP BY 1`;

/** Gives each column of a table's foreign keys. The parent's column is NULL if it does not exist. */
const KEYS = `
  SELECT key.id, key."table", key."from", parent.name
  FROM pragma_foreign_key_list(?, 'main') AS key LEFT JOIN pragma_table_xinfo(key."table", 'main') AS parent
  ON iif(key."to" IS NULL, parent.pk = key.seq + 1, parent.name = key."to" COLLATE NOCASE) ORDER BY key.id, key.seq`;

/** Old faults are tolerated. `committed` reads the state before the migration, which lasts while that has the write lock. */
export async function refuseBrokenKeys(inside: Query, committed: (read: typeof faults) => Promise<Faults>): Promise<void> {
  const after = await faults(inside);
  if (![...after.parents.values(), ...after.columns.values(), after.rows.size].some(Boolean)) return;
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
  refuse(
    withNewOrphans(before, after),
    "rows would refer to nothing",
    "delete the children first, or correct their keys, because actions such as ON DELETE CASCADE do not run in a migration",
  );
}

async function faults(query: Query): Promise<Faults> {
  const { parents, columns, rows }: Faults = { parents: new Map(), columns: new Map(), rows: new Map() };
  // One by one, because a foreign key to a column that is not unique would fail the check of all tables.
  for (const [table, missing] of (await query(TABLES)) as [string, Value][]) {
    parents.set(table, Number(missing));
    columns.set(table, 0);
    if (missing === null) continue;
    try {
      if (Number((await query("SELECT count(*) FROM pragma_foreign_key_check(?, 'main')", table))[0]?.[0]) === 0) continue;
    } catch (error) {
      if (!(error instanceof DatabaseError && error.message.includes("foreign key mismatch"))) throw error;
      columns.set(table, 1);
    }
    const keys = (await query(KEYS, table)) as KeyColumn[];
    for (const [id, parent] of new Map(keys.map(([id, parent]) => [id, parent]))) {
      const key = keys.filter((column) => column[0] === id);
      for (const [value, count] of (await query(orphansQuery(table, parent, key))) as [string, Value][]) {
        rows.set(value, [...(rows.get(value) ?? []), { table, parent: parent.toLowerCase(), count: Number(count) }]);
      }
    }
  }
  return { parents, columns, rows };
}

/** Finds what foreign_key_check does, but needs no unique columns. The parent's affinity and collation decide. */
function orphansQuery(table: string, parent: string, key: KeyColumn[]): string {
  const ours = key.map((column) => `child.${quoted(column[2])}`);
  const theirs = key.flatMap((column) => (column[3] === null ? [] : [`parent.${quoted(column[3])}`]));
  const conditions = ours.map((it) => `${it} NOT NULL`);
  if (theirs.length === ours.length) {
    // IN always uses an index. A join reads the parent once per row if ANALYZE saw that table when it was small.
    // coalesce hides the child's affinity and collation. Unlike NOT IN, CASE does not search the parent for NULLs.
    const sought = ours.map((it) => `coalesce(${it}, NULL)`).join(", ");
    const present = `SELECT ${theirs.join(", ")} FROM main.${quoted(parent)} AS parent`;
    conditions.push(`CASE WHEN (${sought}) IN (${present}) THEN 0 ELSE 1 END`);
  }
  const source = `main.${quoted(table)} AS child`;
  // A rebuild may change a column's type, so 7, 7.0 and '7' give the same text.
  const text = (it: string) =>
    `hex(iif(typeof(${it}) = 'real' AND ${it} = CAST(${it} AS INTEGER), CAST(${it} AS INTEGER), ${it}))`;
  return `SELECT ${ours.map(text).join(" || ' ' || ")}, count(*) FROM ${source} WHERE ${conditions.join(" AND ")} GROUP BY 1`;
}

/** Pairs each orphan with an old one of the same value, and returns the tables of the rest. A new name may be a renamed table's. */
function withNewOrphans(before: Faults, after: Faults): string[] {
  const names = (state: Faults) => new Set([...state.parents.keys()].map((table) => table.toLowerCase()));
  const [had, has] = [names(before), names(after)];
  const isEqual = (old: Orphans, now: Orphans) => old.table === now.table && old.parent === now.parent;
  const mayBeRenamed = (old: Orphans, now: Orphans) => {
    const isSame = old.table.toLowerCase() === now.table.toLowerCase();
    const isNewParent = has.has(now.parent) && !had.has(now.parent);
    const fitsParent = old.parent === now.parent || isNewParent || (isSame && !has.has(old.parent));
    return fitsParent && (isSame || !had.has(now.table.toLowerCase()));
  };
  for (const fits of [isEqual, mayBeRenamed]) {
    for (const [value, present] of after.rows) {
      for (const now of present) {
        for (const old of before.rows.get(value)?.filter((it) => fits(it, now)) ?? []) {
          const paired = Math.min(old.count, now.count);
          old.count -= paired;
          now.count -= paired;
        }
      }
    }
  }
  return [...new Set([...after.rows.values()].flat().flatMap((it) => (it.count > 0 ? [it.table] : [])))];
}

/** A new name may be that of a renamed table, so it may have the faults that other names have lost. */
function refuseGrowth(before: Counts, after: Counts, fault: string, remedy: string): void {
  const growth = (table: string) => (after.get(table) ?? 0) - (before.get(table) ?? 0);
  const tables = [...new Set([...before.keys(), ...after.keys()])];
  const hasWorsened = [...before.keys()].some((table) => growth(table) > 0);
  if (!hasWorsened && tables.reduce((sum, table) => sum + growth(table), 0) <= 0) return;
  const worse = tables.filter((table) => growth(table) > 0);
  refuse(worse, fault, remedy);
}

function refuse(tables: string[], fault: string, remedy: string): void {
  if (tables.length === 0) return;
  const message = `the migration is rolled back, because in ${tables.join(", ")} ${fault}. What to do: ${remedy}`;
  throw new DatabaseError(message, "SQLITE_CONSTRAINT_FOREIGNKEY", 1019);
}
