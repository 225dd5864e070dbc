import { mkdirSync, mkdtempSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { type Client, type OpenOptions, open } from "dqlitepy";

let databases = 0;

/** Opens a new database on the process's lone node, which is in the working directory. */
export function fresh(options?: OpenOptions): Promise<Client> {
  return open(`file:${databases++}.db?dir=data&address=127.0.0.1:0&busy_timeout_ms=600000`, options);
}

export const column = async (db: Pick<Client, "execute">, sql: string) =>
  (await db.execute({ sql, rowMode: "array" })).rows.flat();

/** Writes migrations as drizzle-kit does, and returns the argument of `migrate`. Their positions give their times, and may have gaps. */
export function drizzleFolder(...migrations: (string[] | undefined)[]): { migrationsFolder: string } {
  const folder = mkdtempSync(resolve("migrations"));
  const entries = migrations.flatMap((statements, at) => {
    if (!statements) return [];
    writeFileSync(`${folder}/m${at}.sql`, statements.join(";--> statement-breakpoint\n"));
    return { tag: `m${at}`, when: 1_700_000_000_000 + at, breakpoints: true };
  });
  mkdirSync(`${folder}/meta`);
  writeFileSync(`${folder}/meta/_journal.json`, JSON.stringify({ entries }));
  return { migrationsFolder: folder };
}
