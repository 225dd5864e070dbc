// Makes authors.name required, with Kysely's migrator.
import assert from "node:assert/strict";
import { createClient } from "@libsql/client";
import { LibsqlDialect } from "@libsql/kysely-libsql";
import { Kysely, sql } from "kysely";
import { Migrator } from "kysely/migration";

async function up(db) {
  await assert.rejects(sql`PRAGMA foreign_keys = OFF`.execute(db), /leave it out/);
  await db.schema
    .createTable("new")
    .addColumn("id", "integer", (column) => column.primaryKey())
    .addColumn("name", "text", (column) => column.notNull())
    .execute();
  await db.insertInto("new").expression(db.selectFrom("authors").selectAll()).execute();
  await db.schema.dropTable("authors").execute();
  await db.schema.alterTable("new").renameTo("authors").execute();
}

const client = createClient({ url: process.env.URL, authToken: process.env.TOKEN });
const db = new Kysely({ dialect: new LibsqlDialect({ client }) });
const provider = { getMigrations: async () => ({ rebuild: { up } }) };
assert.ifError((await new Migrator({ db, provider }).migrateToLatest()).error);
