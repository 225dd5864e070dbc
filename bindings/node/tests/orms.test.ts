import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { type Client, DatabaseError } from "dqlitepy";
import { drizzle, migrate } from "dqlitepy/drizzle";
import { DqlitepyDialect, runTransaction } from "dqlitepy/kysely";
import { eq, relations, sql } from "drizzle-orm";
import { blob, integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { type Generated, Kysely, Migrator, sql as raw } from "kysely";
import { column, drizzleFolder, fresh } from "./support.js";

const TABLES = [
  "CREATE TABLE owner (id INTEGER PRIMARY KEY, name TEXT UNIQUE)",
  "CREATE TABLE pet (id INTEGER PRIMARY KEY, owner REFERENCES owner ON DELETE CASCADE, tame, photo)",
  "CREATE TABLE toy (pet REFERENCES pet ON DELETE CASCADE)",
];
const FILL = ["INSERT INTO owner VALUES (1, 'Ada')", "INSERT INTO pet (id, owner) VALUES (1, 1)", "INSERT INTO toy VALUES (1)"];
const COUNTS = "SELECT count(*) FROM owner UNION ALL SELECT count(*) FROM pet UNION ALL SELECT count(*) FROM toy";
const rebuild = (name: string, at: number) => [
  TABLES[at]?.replace(name, `__new_${name}`) as string,
  `INSERT INTO __new_${name} SELECT * FROM ${name}`,
  `DROP TABLE ${name}`,
  `ALTER TABLE __new_${name} RENAME TO ${name}`,
];

const owner = sqliteTable("owner", { id: integer().primaryKey(), name: text() });
const pet = sqliteTable("pet", {
  id: integer().primaryKey(),
  owner: integer(),
  tame: integer({ mode: "boolean" }),
  photo: blob({ mode: "buffer" }),
});
const schema = {
  owner,
  pet,
  pets: relations(owner, ({ many }) => ({ pets: many(pet) })),
  keeper: relations(pet, ({ one }) => ({ keeper: one(owner, { fields: [pet.owner], references: [owner.id] }) })),
};

test("Drizzle maps rows alike in single queries and in a batch", async () => {
  const db = drizzle(await fresh(), { schema });
  await db.$client.batch(TABLES);
  const [ada, cat] = [
    { id: 7, name: "Ada" },
    { id: 1, owner: 7, tame: true, photo: Buffer.from([0]) },
  ];
  assert.equal((await db.insert(owner).values(ada)).lastInsertRowid, 7n);
  assert.deepEqual(await db.insert(pet).values(cat).returning(), [cat]);
  const queries = [
    db.select().from(owner).leftJoin(pet, eq(pet.owner, owner.id)),
    db.select().from(owner).leftJoin(pet, sql`0`),
    db.query.owner.findFirst({ with: { pets: { columns: { tame: true } } } }),
    db.query.owner.findFirst({ where: sql`0` }),
    db.query.owner.findMany(),
    db.all(sql`SELECT * FROM owner`),
    db.get(sql`SELECT * FROM owner`),
    db.get(sql`SELECT * FROM owner WHERE 0`),
    db.values(sql`SELECT * FROM owner`),
  ] as const;
  const joined = [[{ owner: ada, pet: cat }], [{ owner: ada, pet: null }], { ...ada, pets: [{ tame: true }] }];
  const expected = [...joined, undefined, [ada], [ada], ada, undefined, [[7, "Ada"]]];
  assert.deepEqual(await Promise.all(queries), expected);
  assert.deepEqual(await db.batch(queries), expected);
  const prepared = db
    .select()
    .from(owner)
    .where(eq(owner.id, sql.placeholder("id")))
    .prepare();
  assert.deepEqual([await prepared.get({ id: 7 }), await prepared.get({ id: 8 }), await db.$count(pet)], [ada, undefined, 1]);
  const error = await db.insert(owner).values({ name: "Ada" }).catch(DatabaseError.find);
  assert.equal((error as DatabaseError).code, "SQLITE_CONSTRAINT_UNIQUE");
});

test("Drizzle's transactions nest, and end with their functions", async () => {
  const db = drizzle(await fresh());
  await db.$client.batch(TABLES);
  const leaked = await db.transaction(async (tx) => {
    await tx.insert(owner).values({ id: 1 });
    await assert.rejects(
      tx.transaction(async (inner) => inner.insert(owner).values({ id: 2 }).then(inner.rollback)),
      /Rollback/,
    );
    await tx.transaction((inner) => inner.insert(owner).values({ id: 3 }));
    assert.equal(await db.$count(owner), 0);
    return tx;
  });
  await assert.rejects(leaked.insert(owner).values({ id: 4 }));
  await assert.rejects(
    db.runTransaction(async (tx) => tx.insert(owner).values({ id: 5 }).then(tx.rollback)),
    /Rollback/,
  );
  assert.deepEqual(await column(db.$client, "SELECT id FROM owner"), [1, 3]);
});

test("Drizzle's nested transactions and their parent's statements take turns", async () => {
  const db = drizzle(await fresh());
  await db.$client.batch(TABLES);
  const ids = () => column(db.$client, "DELETE FROM owner RETURNING id");
  for (const transact of [db.transaction.bind(db), db.runTransaction.bind(db)]) {
    const outcomes = await transact((tx) => {
      const add = (id: number) =>
        tx.transaction(async (inner) => {
          await inner.insert(owner).values({ id });
          if (id === 2) inner.rollback();
        });
      return Promise.allSettled([add(1), add(2), tx.insert(owner).values({ id: 3 }).run(), add(4)]);
    });
    assert.deepEqual(
      outcomes.map((it) => it.status),
      ["fulfilled", "rejected", "fulfilled", "fulfilled"],
    );
    assert.deepEqual(await ids(), [1, 3, 4]);

    // The function returns while a nested transaction is running.
    await transact(async (tx) => {
      const halves = async (inner: typeof tx) => {
        for (const id of [1, 2]) await inner.insert(owner).values({ id });
      };
      await assert.rejects(Promise.all([tx.transaction(async (it) => it.rollback()), tx.transaction(halves)]), /Rollback/);
    });
    assert.deepEqual(await ids(), [1, 2]);
  }
});

test("calls from within a nested function of Drizzle belong to it, and later ones fail", async () => {
  const db = drizzle(await fresh());
  await db.$client.batch(TABLES);
  await db.transaction(async (tx) => {
    const add = (id: number, it = tx) => it.insert(owner).values({ id });
    await tx.transaction(() => add(1));
    await tx.transaction(() => Promise.all([tx.transaction(() => add(2)), tx.transaction(() => add(3))]));
    let leaked = tx;
    const failing = tx.transaction(async (inner) => {
      leaked = inner;
      await setImmediate();
      await tx.transaction(() => add(4));
      inner.rollback();
    });
    await assert.rejects(failing, /Rollback/);
    assert.match(String(await add(5, leaked).catch(DatabaseError.find)), /has ended/);
  });
  assert.deepEqual(await column(db.$client, "SELECT id FROM owner"), [1, 2, 3]);
});

test("a call fails that waits for a nested function of Drizzle, which waits for the call", async (context) => {
  const db = drizzle(await fresh());
  await db.$client.batch(TABLES);
  const wait = setTimeout;
  context.mock.method(globalThis, "setTimeout", (expire: () => void) => wait(expire, 1));
  await db.transaction(async (tx) => {
    const add = (id: number) => tx.insert(owner).values({ id }).run();
    const stuck = tx.transaction(() => add(1).then(() => outer));
    const outer: Promise<unknown> = add(2);
    assert.match(String(await stuck.catch(DatabaseError.find)), /may itself wait for the call; nothing has run/);
    // A long statement is progress.
    const slow = sql`WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n LIMIT 200000) SELECT count(*) FROM n`;
    await Promise.all([tx.transaction(async (inner) => await inner.run(slow)), add(3)]);
  });
  assert.deepEqual(await column(db.$client, "SELECT id FROM owner"), [3]);
});

test("Drizzle's migrate names the skipped migrations, and its options apply or record them", async () => {
  const db = drizzle(await fresh());
  await db.$client.execute("CREATE TABLE ran (id)");
  const [m0, m1, m2, m3, m4, m5] = [0, 1, 2, 3, 4, 5].map((id) => [`INSERT INTO ran VALUES (${id})`]);
  const ran = () => column(db.$client, "SELECT id FROM ran");
  await migrate(db, drizzleFolder(undefined, m1, undefined, undefined, m4));
  const merged = drizzleFolder(m0, m1, m2, m3, m4, m5);
  await assert.rejects(migrate(db, merged), { code: "DQLITEPY_MISUSE", message: /: m2, m3\..*applySkipped.*markApplied/ });
  await assert.rejects(migrate(db, { ...merged, applySkipped: ["m2"] }), /: m3\./);
  await assert.rejects(migrate(db, { ...merged, applySkipped: ["m2", "m3", "m9"] }), /TypeError.*m9/);
  await assert.rejects(migrate(db, { ...merged, applySkipped: ["m2", "m3"], markApplied: ["m3"] }), /TypeError.*m3/);
  assert.deepEqual(await ran(), [1, 4]);
  const resolved = { ...merged, applySkipped: ["m2"], markApplied: ["m3"] };
  await Promise.all([migrate(db, resolved), migrate(db, resolved)]);
  await migrate(db, merged);
  assert.deepEqual(await ran(), [1, 4, 2, 5]);
  // The file m2 was edited, m5 has got a later time, and a new migration has the text of m1.
  await migrate(db, drizzleFolder(m0, m1, ["WRONG"], m3, m4, undefined, m5, m1));
  assert.deepEqual(await ran(), [1, 4, 2, 5, 1]);
});

test("a migration that is marked as applied still runs in an empty database", async () => {
  const [first, second] = ["CREATE TABLE a (x)", "CREATE TABLE b (x)"];
  const [empty, pushed] = [await fresh(), await fresh()];
  await pushed.execute(first);
  // A call without migrations leaves only the table of their records.
  await migrate(drizzle(empty), drizzleFolder());
  for (const client of [empty, pushed]) {
    await migrate(drizzle(client), { ...drizzleFolder([first], [second]), markApplied: ["m0"] });
    assert.deepEqual(await column(client, "SELECT name FROM sqlite_master WHERE length(name) = 1"), ["a", "b"]);
  }
});

test("a migration that is marked as applied still runs beside the tables of others", async () => {
  for (const name of ["m0", "m1"]) {
    const client = await fresh();
    await client.execute("CREATE TABLE sessions (x)");
    await migrate(drizzle(client), { ...drizzleFolder(["CREATE TABLE a (x)"], ["CREATE TABLE b (x)"]), markApplied: [name] });
    assert.deepEqual(await column(client, "SELECT name FROM sqlite_master WHERE length(name) = 1"), ["a", "b"]);
  }
});

test("a migration that is marked as applied changes no rows of a database without records", async () => {
  const client = await fresh();
  await client.batch(['CREATE TABLE "Unit prices" (x)', 'INSERT INTO "Unit prices" VALUES (700)']);
  const folder = drizzleFolder(["CREATE TABLE IF NOT EXISTS `unit prices` (x)"], ["UPDATE `unit prices` SET x = x * 100"]);
  await migrate(drizzle(client), { ...folder, markApplied: ["m1"] });
  assert.deepEqual(await column(client, 'SELECT x FROM "Unit prices"'), [700]);
});

test("the PRAGMA foreign_keys lets no DROP TABLE delete children", async () => {
  const db = await fresh({ pragmas: { Foreign_Keys: "on" } });
  await db.batch([...TABLES, ...FILL]);
  await db.batch(rebuild("owner", 0));
  assert.deepEqual(await column(db, COUNTS), [1, 1, 1]);
  await db.executeMultiple(rebuild("owner", 0).join(";"));
  await db.runTransaction((tx) => tx.executeMultiple(rebuild("pet", 1).join(";")));
  await db.batch(rebuild("pet", 1), "migration");
  await assert.rejects(db.execute("DROP TABLE owner"), BROKEN_KEY);
  await assert.rejects(db.batch(["DROP TABLE owner"]), BROKEN_KEY);
  await assert.rejects(db.executeMultiple("DROP TABLE owner"), BROKEN_KEY);
  assert.deepEqual(await column(db, COUNTS), [1, 1, 1]);
  await db.execute("DELETE FROM owner");
  assert.deepEqual(await column(db, COUNTS), [0, 0, 0]);
  await db.batch(["DROP TABLE owner", "DROP TABLE pet", "DROP TABLE toy"]);
});

test("Drizzle's migrations run once, whole, and keep the children of rebuilt tables", async () => {
  const db = drizzle(await fresh());
  // drizzle-kit switches foreign keys on again after the first table.
  const second = ["PRAGMA foreign_keys=OFF", ...rebuild("owner", 0), "PRAGMA foreign_keys=ON", ...rebuild("pet", 1)];
  await migrate(db, drizzleFolder([...TABLES, ...FILL]));
  await assert.rejects(migrate(db, drizzleFolder([], second, ["DELETE FROM toy", "WRONG"])), /syntax/);
  const config = drizzleFolder([], second);
  await Promise.all([migrate(db, config), migrate(db, config), migrate(db, config)]);
  assert.deepEqual(await column(db.$client, `${COUNTS} UNION ALL SELECT count(*) FROM __drizzle_migrations`), [1, 1, 1, 2]);
});

async function withKysely() {
  const client = await fresh();
  return {
    client,
    db: new Kysely<{ owner: { id: Generated<number>; name: string | null } }>({ dialect: new DqlitepyDialect(client) }),
  };
}

test("Kysely reports changes, and its transactions end with their functions", async () => {
  const { client, db } = await withKysely();
  await client.batch(TABLES);
  const add = (it: typeof db, id: number) => it.insertInto("owner").values({ id }).executeTakeFirstOrThrow();
  assert.deepEqual({ ...(await add(db, 1)) }, { insertId: 1n, numInsertedOrUpdatedRows: 1n });
  assert.equal((await db.updateTable("owner").set({ name: "Ada" }).executeTakeFirstOrThrow()).numUpdatedRows, 1n);
  assert.deepEqual(await db.selectFrom("owner").selectAll().execute(), [{ id: 1, name: "Ada" }]);
  type Work = (tx: typeof db) => Promise<unknown>;
  for (const transact of [(work: Work) => db.transaction().execute(work), (work: Work) => runTransaction(db, work)]) {
    let late: Promise<unknown> | undefined;
    const failing = async (tx: typeof db) => {
      late = assert.rejects(
        add(tx, 2)
          .then(() => setImmediate())
          .then(() => add(tx, 3))
          .then(() => add(tx, 4)),
      );
      await add(tx, 1);
    };
    await assert.rejects(transact(failing), { code: "SQLITE_CONSTRAINT_PRIMARYKEY" });
    await late;
  }
  await assert.rejects(
    db
      .transaction()
      .setAccessMode("read only")
      .execute((tx) => add(tx, 5)),
    { code: "SQLITE_READONLY" },
  );
  const tx = await db.startTransaction().execute();
  await add(tx, 6);
  const inner = await tx.savepoint('a"b').execute();
  await add(inner, 7);
  await inner.rollbackToSavepoint('a"b').execute();
  await tx.commit().execute();
  await runTransaction(db, (it) => add(it, 8));
  assert.deepEqual(await column(client, "SELECT id FROM owner ORDER BY id"), [1, 6, 8]);
  await db.destroy();
  assert.ok(client.closed);
});

test("Kysely's migrations run once, whole, and keep the children of rebuilt tables", async () => {
  const { client, db } = await withKysely();
  const run = (...steps: string[][]) => {
    const migrations = steps.map((statements) => ({
      async up(tx: Kysely<unknown>) {
        for (const it of statements) await raw.raw(it).execute(tx);
      },
    }));
    return new Migrator({
      db,
      provider: { getMigrations: async () => Object.fromEntries(migrations.entries()) },
    }).migrateToLatest();
  };
  const steps = [[...TABLES, ...FILL], rebuild("owner", 0), ["PRAGMA foreign_keys = OFF", ...rebuild("pet", 1)]];
  assert.match(String((await run(...steps, ["WRONG"])).error), /syntax/);
  const outcomes = await Promise.all([run(...steps), run(...steps), run(...steps)]);
  assert.deepEqual(outcomes.map((it) => it.error ?? it.results?.length).sort(), [0, 0, 3]);
  assert.deepEqual(await column(client, COUNTS), [1, 1, 1]);
});

test("Kysely's migration mode ends with the migrations, also on a bound connection", async () => {
  const { client, db } = await withKysely();
  await client.batch([...TABLES, ...FILL]);
  await db.connection().execute(async (bound) => {
    const provider = { getMigrations: async () => ({ first: { up: async () => {} } }) };
    assert.equal((await new Migrator({ db: bound, provider }).migrateToLatest()).error, undefined);
    const remove = (tx: typeof db) => tx.deleteFrom("owner").execute();
    await assert.rejects(bound.transaction().setAccessMode("read only").execute(remove), { code: "SQLITE_READONLY" });
    await bound.transaction().execute(remove);
  });
  assert.deepEqual(await column(client, COUNTS), [0, 0, 0]);
});

const MIGRATORS: Record<string, (client: Client, statements: string[]) => Promise<unknown>> = {
  Drizzle: (client, statements) => migrate(drizzle(client), drizzleFolder(statements)),
  async Kysely(client, statements) {
    const up = async (tx: Kysely<unknown>) => {
      for (const it of statements) await raw.raw(it).execute(tx);
    };
    const db = new Kysely({ dialect: new DqlitepyDialect(client) });
    const { error } = await new Migrator({ db, provider: { getMigrations: async () => ({ first: { up } }) } }).migrateToLatest();
    if (error) throw error;
  },
};
const BROKEN_KEY = { code: "SQLITE_CONSTRAINT_FOREIGNKEY" };

for (const [name, run] of Object.entries(MIGRATORS)) {
  test(`${name}'s migrations run no actions of foreign keys`, async () => {
    const client = await fresh();
    await client.batch([...TABLES, ...FILL]);
    await run(client, ["PRAGMA foreign_keys=OFF", "REPLACE INTO owner VALUES (1, 'Bob')", "PRAGMA foreign_keys=ON"]);
    assert.deepEqual(await column(client, COUNTS), [1, 1, 1]);
    await client.runTransaction((tx) => tx.execute("DELETE FROM owner"));
    assert.deepEqual(await column(client, COUNTS), [0, 0, 0]);
  });

  test(`${name}'s migrations break no foreign keys`, async () => {
    const client = await fresh();
    await client.batch([...TABLES, ...FILL]);
    const renameFirst = [
      "ALTER TABLE pet RENAME TO old",
      TABLES[1] as string,
      "INSERT INTO pet SELECT * FROM old",
      "DROP TABLE old",
    ];
    const withoutRows = rebuild("owner", 0).filter((it) => !it.startsWith("INSERT"));
    for (const statements of [withoutRows, renameFirst, ["DELETE FROM toy", ...renameFirst], ["DELETE FROM owner"]]) {
      await assert.rejects(run(client, ["PRAGMA foreign_keys=OFF", ...statements]), BROKEN_KEY);
      assert.deepEqual(await column(client, COUNTS), [1, 1, 1]);
    }
    await run(client, ["PRAGMA legacy_alter_table=ON", ...renameFirst]);
    await client.execute("INSERT INTO toy VALUES (1)");
  });

  test(`${name} checks no foreign keys without a new migration`, async () => {
    const client = await fresh({ pragmas: { foreign_keys: false } });
    await client.batch(TABLES);
    await run(client, FILL);
    // Reading this key overflows an integer, so each check fails.
    await client.batch([
      "CREATE TABLE trap (a)",
      "INSERT INTO trap VALUES (-9223372036854775807 - 1)",
      "ALTER TABLE trap ADD b AS (abs(a)) REFERENCES owner",
    ]);
    await assert.rejects(client.batch(["DELETE FROM toy"], "migration"), /checking the foreign keys/);
    await run(client, FILL);
  });
}

test("a migration tolerates the foreign keys that were broken before it", async () => {
  const client = await fresh({ pragmas: { foreign_keys: false } });
  const odd = ["CREATE TABLE mismatch (a REFERENCES pet (tame))", "CREATE TABLE lone (a REFERENCES absent)"];
  await client.batch([...TABLES, ...FILL, ...odd, "INSERT INTO toy VALUES (7)"]);
  await client.batch(["ALTER TABLE toy RENAME TO ball", "ALTER TABLE lone RENAME TO alone"], "migration");
  await assert.rejects(client.batch(["INSERT INTO ball VALUES (8)"], "migration"), { ...BROKEN_KEY, message: /ball/ });
});

test("old orphans that a migration removes excuse no new ones", async () => {
  const client = await fresh({ pragmas: { foreign_keys: false } });
  await client.batch([...TABLES, ...FILL, "INSERT INTO toy VALUES (7), (8)"]);
  await assert.rejects(client.batch(["DROP TABLE toy", "DELETE FROM owner"], "migration"), { ...BROKEN_KEY, message: /pet/ });
  const cat = ["DROP TABLE toy", "CREATE TABLE cat (owner REFERENCES owner)", "INSERT INTO cat VALUES (7)"];
  await assert.rejects(client.batch(cat, "migration"), { ...BROKEN_KEY, message: /in cat\./ });
  for (const value of [8, 9]) {
    const steps = ["DELETE FROM toy WHERE rowid = 2", `INSERT INTO toy VALUES (${value})`];
    await assert.rejects(client.batch(steps, "migration"), { ...BROKEN_KEY, message: /in toy\./ });
  }
  const copy = ["CREATE TABLE new (pet REAL REFERENCES PET)", "INSERT INTO new SELECT * FROM toy ORDER BY 1 DESC"];
  await client.batch([...copy, "DROP TABLE toy", "ALTER TABLE new RENAME TO toy"], "migration");
  await client.batch(["ALTER TABLE toy RENAME TO archive", TABLES[2] as string, "ALTER TABLE pet RENAME TO beast"], "migration");
});

test("a migration cannot take the uniqueness from a column that others refer to", async () => {
  const client = await fresh();
  await client.batch([...TABLES, ...FILL, "CREATE TABLE card (name REFERENCES owner (name))", "INSERT INTO card VALUES ('Ada')"]);
  const steps = rebuild("owner", 0).map((step) => step.replace(" UNIQUE", ""));
  await assert.rejects(client.batch(steps, "migration"), { ...BROKEN_KEY, message: /in card .*not unique/ });
  await client.execute("INSERT INTO card VALUES ('Ada')");
  await client.batch([...steps, "CREATE UNIQUE INDEX names ON owner (name)"], "migration");
});

test("old orphans excuse none in a table that gets its first foreign key", async () => {
  const client = await fresh({ pragmas: { foreign_keys: false } });
  await client.batch([...TABLES, "INSERT INTO toy VALUES (7)", "CREATE TABLE card (a)", "INSERT INTO card VALUES (1)"]);
  const steps = ["DROP TABLE toy", "ALTER TABLE card ADD COLUMN owner REFERENCES owner", "UPDATE card SET owner = 9"];
  await assert.rejects(client.batch(steps, "migration"), { ...BROKEN_KEY, message: /card/ });
});

test("a migration's check does not wait behind the writers that wait for its lock", async () => {
  const client = await fresh({ pragmas: { foreign_keys: false, busy_timeout: 20_000 }, concurrency: 1 });
  await client.batch([...TABLES, "INSERT INTO toy VALUES (7)"]);
  const tx = await client.transaction("migration");
  await tx.execute("CREATE TABLE other (a)");
  await Promise.all([client.execute("INSERT INTO owner VALUES (1, 'Ada')"), client.batch([], "read"), tx.commit()]);
  assert.deepEqual(await column(client, COUNTS), [1, 0, 1]);
});

test("the failure of a statement that nobody awaits prevents the commit", async () => {
  const client = await fresh();
  await client.batch(TABLES);
  for (const mode of ["write", "migration"] as const) {
    const tx = await client.transaction(mode);
    await tx.execute("INSERT INTO owner VALUES (1, 'Ada')");
    const late = assert.rejects(tx.execute("INSERT INTO owner VALUES (2, 'Ada')"));
    await assert.rejects(tx.commit(), { code: "DQLITEPY_TRANSACTION_LOST", message: /UNIQUE.*await each statement/ });
    await late;
  }
  assert.deepEqual(await column(client, COUNTS), [0, 0, 0]);
});

test("the forms of other drivers are refused at once", async () => {
  const client = await fresh();
  for (const wrong of [{ client }, { database: client }, Promise.resolve(client), undefined] as never[]) {
    assert.throws(() => drizzle(wrong), /TypeError.*await open/);
    assert.throws(() => new DqlitepyDialect(wrong), /TypeError.*await open/);
  }
  await assert.rejects(fresh({ dir: "data" } as never), /TypeError.*into the URI/);
});
