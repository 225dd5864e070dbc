// A host for tests/support/banks.py:   node bank.js drizzle|kysely URI

import { createInterface } from "node:readline";
import { type Client, DatabaseError, open, shutdown } from "dqlitepy";
import { drizzleFolder } from "./support.js";

type Transfer = { k: string; source: number; target: number; amount: number };

interface Inside {
  balance(number: number): Promise<number>;
  setBalance(number: number, balance: number): Promise<unknown>;
  record(transfer: Transfer): Promise<unknown>;
}

interface Bank {
  migrate(steps: number): Promise<void>;
  total(): Promise<unknown>;
  transact(work: (tx: Inside) => Promise<void>): Promise<void>;
}

const ACCOUNTS = Array.from({ length: 10 }, (_, number) => ({ number, balance: 100 }));

async function withDrizzle(client: Client): Promise<Bank> {
  const { drizzle, migrate } = await import("dqlitepy/drizzle");
  const { eq, sum } = await import("drizzle-orm");
  const { integer, sqliteTable, text } = await import("drizzle-orm/sqlite-core");
  const accounts = sqliteTable("accounts", { number: integer().primaryKey(), balance: integer().notNull() });
  const transfers = sqliteTable("transfers", { k: text(), source: integer(), target: integer(), amount: integer() });
  const migrations = [
    [
      "CREATE TABLE accounts (number integer PRIMARY KEY, balance integer NOT NULL)",
      "CREATE TABLE transfers (k text, source integer, target integer, amount integer)",
      `INSERT INTO accounts VALUES ${ACCOUNTS.map((it) => `(${it.number}, ${it.balance})`)}`,
    ],
    ["ALTER TABLE transfers ADD note text"],
  ];
  const db = drizzle(client);
  return {
    migrate: (steps) => migrate(db, drizzleFolder(...migrations.slice(0, steps))),
    total: async () =>
      (
        await db
          .select({ total: sum(accounts.balance) })
          .from(accounts)
          .get()
      )?.total,
    transact: (work) =>
      db.runTransaction((tx) =>
        work({
          balance: async (number) => Number((await tx.select().from(accounts).where(eq(accounts.number, number)).get())?.balance),
          setBalance: (number, balance) => tx.update(accounts).set({ balance }).where(eq(accounts.number, number)),
          record: (transfer) => tx.insert(transfers).values(transfer),
        }),
      ),
  };
}

async function withKysely(client: Client): Promise<Bank> {
  const { DqlitepyDialect, runTransaction } = await import("dqlitepy/kysely");
  const { Kysely, Migrator } = await import("kysely");
  const db = new Kysely<{ accounts: (typeof ACCOUNTS)[0]; transfers: Transfer }>({ dialect: new DqlitepyDialect(client) });
  const create = async (tx: typeof db) => {
    await tx.schema.createTable("accounts").addColumn("number", "integer").addColumn("balance", "integer").execute();
    const table = tx.schema.createTable("transfers").addColumn("k", "text").addColumn("source", "integer");
    await table.addColumn("target", "integer").addColumn("amount", "integer").execute();
    await tx.insertInto("accounts").values(ACCOUNTS).execute();
  };
  const addNote = (tx: typeof db) => tx.schema.alterTable("transfers").addColumn("note", "text").execute();
  const migrator = new Migrator({ db, provider: { getMigrations: async () => ({ 1: { up: create }, 2: { up: addNote } }) } });
  return {
    async migrate(steps) {
      for (let attempts = 1; ; attempts++) {
        const { error } = await migrator.migrateTo(String(steps));
        if (!error) return;
        if (attempts === 10 || DatabaseError.find(error)?.code !== "DQLITEPY_TRANSACTION_LOST") throw error;
      }
    },
    total: async () => (await db.selectFrom("accounts").select(db.fn.sum("balance").as("total")).executeTakeFirst())?.total,
    transact: (work) =>
      runTransaction(db, (tx) =>
        work({
          balance: async (number) =>
            (await tx.selectFrom("accounts").selectAll().where("number", "=", number).executeTakeFirstOrThrow()).balance,
          setBalance: (number, balance) => tx.updateTable("accounts").set({ balance }).where("number", "=", number).execute(),
          record: (transfer) => tx.insertInto("transfers").values(transfer).execute(),
        }),
      ),
  };
}

const [orm, uri = ""] = process.argv.slice(2);
const bank = await (orm === "drizzle" ? withDrizzle : withKysely)(await open(uri));
const held = new Map<string, () => void>();

async function answer(id: string, command: string | undefined, [k = "", ...numbers]: string[]): Promise<unknown> {
  if (command === "migrate") return bank.migrate(Number(k)).then(() => 0);
  if (command === "total") return bank.total();
  const [source = 0, target = 0, amount = 0] = numbers.map(Number);
  let [attempts, holds] = [0, command === "hold"];
  await bank.transact(async (tx) => {
    attempts++;
    const [from, to] = await Promise.all([tx.balance(source), tx.balance(target)]);
    await tx.setBalance(source, from - amount);
    await tx.setBalance(target, to + amount);
    if (holds) {
      holds = false;
      console.log(id, "inside");
      await new Promise<void>((resolve) => held.set(id, resolve));
    }
    await tx.record({ k, source, target, amount });
  });
  return attempts;
}

process.on("SIGTERM", () => shutdown().then(() => process.exit()));
createInterface({ input: process.stdin }).on("line", (line) => {
  const [id = "", command, ...words] = line.split(" ");
  if (command === "continue") return held.get(id)?.();
  answer(id, command, words).then(
    (value) => console.log(`${id} ok ${value}`),
    (error) => {
      const found = DatabaseError.find(error);
      if (!found) throw error;
      console.log(`${id} failed ${found.libraryCode} ${found.message.replaceAll("\n", " ")}`);
    },
  );
});
